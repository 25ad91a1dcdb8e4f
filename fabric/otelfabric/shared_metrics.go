package otelfabric

import (
	"context"
	"slices"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/ops/gauge"
)

// sharedMetrics has the metrics that package status/prom also reports.
type sharedMetrics struct {
	source      *gauge.Source
	all         []metric.Observable
	instruments map[*gauge.Family]metric.Float64Observable
}

func newSharedMetrics(meter metric.Meter, node *fabric.Node) (*sharedMetrics, error) {
	s := &sharedMetrics{source: gauge.New(node), instruments: map[*gauge.Family]metric.Float64Observable{}}
	for _, f := range slices.Concat(gauge.Process, gauge.FabricWide, gauge.Mail) {
		name, help, unit := "natsfabric."+f.Name, metric.WithDescription(f.Help), metric.WithUnit("")
		if f.Unit == "seconds" {
			unit = metric.WithUnit("s")
		}
		var instrument metric.Float64Observable
		var err error
		if f.Counter {
			instrument, err = meter.Float64ObservableCounter(name, help, unit)
		} else {
			instrument, err = meter.Float64ObservableGauge(name, help, unit)
		}
		if err != nil {
			return nil, err
		}
		s.instruments[f] = instrument
		s.all = append(s.all, instrument)
	}
	return s, nil
}

func (s *sharedMetrics) observe(ctx context.Context, to metric.Observer) {
	of := attribute.String("fabric", s.source.Fabric())
	for _, sample := range append(s.source.Read(), s.source.ReadFabric(ctx)...) {
		attributes := []attribute.KeyValue{of}
		for i, label := range sample.Labels {
			attributes = append(attributes, attribute.String(label, sample.LabelValues[i]))
		}
		to.ObserveFloat64(s.instruments[sample.Family], sample.Value, metric.WithAttributes(attributes...))
	}
}
