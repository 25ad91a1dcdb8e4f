package otelfabric

import (
	"context"
	"reflect"
	"strings"
	"unicode"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/natsfabric/natsfabric/fabric"
)

// Observe registers the metrics of package status/prom. An exporter for Prometheus gives them the same
// names as that package: natsfabric.lease_remaining in seconds becomes natsfabric_lease_remaining_seconds.
// Their attribute fabric has values such as "shop/production". Those of the whole fabric are read from NATS, for
// 3 s at most.
//
// It also registers a metric for each field of the node's [fabric.Stats]: a counter if the field only
// grows, and otherwise a gauge. Its name is fabric.node. and the name of the field in lower case. Its
// attributes are fabric.cluster, fabric.env and fabric.pid. If provider is nil, the global one is used. The
// values can still be read after the node has closed. To stop the metrics, call Unregister of the returned
// value.
func Observe(node *fabric.Node, provider metric.MeterProvider) (metric.Registration, error) {
	if provider == nil {
		provider = otel.GetMeterProvider()
	}
	meter := provider.Meter(scope)
	var all []statsInstrument
	var observables []metric.Observable
	for _, f := range reflect.VisibleFields(reflect.TypeFor[fabric.Stats]()) {
		o := statsInstrument{field: f.Index}
		name, unit := "fabric.node."+snakeCase(f.Name), metric.WithUnit("{count}")
		if f.Name == "Assembling" {
			unit = metric.WithUnit("By")
		}
		var err error
		switch {
		case f.Type.Kind() == reflect.Uint64:
			o.instrument, err = meter.Int64ObservableCounter(name, unit)
		case f.Type.Kind() == reflect.Int:
			o.instrument, err = meter.Int64ObservableGauge(name, unit)
		default:
			continue // VisibleFields also lists the fields of an embedded struct
		}
		if err != nil {
			return nil, err
		}
		all, observables = append(all, o), append(observables, o.instrument)
	}
	same, err := newSharedMetrics(meter, node)
	if err != nil {
		return nil, err
	}
	observables = append(observables, same.all...)
	attributes := metric.WithAttributeSet(attribute.NewSet(
		attribute.String("fabric.cluster", node.Cluster()),
		attribute.String("fabric.env", node.Env()),
		attribute.String("fabric.pid", string(node.PID())),
	))
	return meter.RegisterCallback(func(ctx context.Context, to metric.Observer) error {
		stats := reflect.ValueOf(node.Stats())
		for _, o := range all {
			to.ObserveInt64(o.instrument, toInt64(stats.FieldByIndex(o.field)), attributes)
		}
		same.observe(ctx, to)
		return nil
	}, observables...)
}

// A statsInstrument is a field of Stats with its instrument.
type statsInstrument struct {
	field      []int
	instrument metric.Int64Observable
}

func toInt64(v reflect.Value) int64 {
	if v.CanUint() {
		return int64(v.Uint())
	}
	return v.Int()
}

// snakeCase returns a Go name in lower case, with underscores between its words.
func snakeCase(name string) string {
	var b strings.Builder
	for i, r := range name {
		if unicode.IsUpper(r) && i > 0 {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}
