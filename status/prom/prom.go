package prom

import (
	"context"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/ops/gauge"
	"github.com/natsfabric/natsfabric/status"
)

// Handler serves the metrics of node ([Collector]), of its fabric ([Fabric]), of the collectors in more,
// and the standard Go runtime and process metrics.
func Handler(node *fabric.Node, more ...prometheus.Collector) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(Collector(node), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(more...)
	if r.Register(Fabric(node)) != nil { // more already contains Mail or Fabric
		_ = r.Register(fabricCollector(node, gauge.FabricWide)) // fails if more contains Fabric
	}
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{})
}

// Fabric collects the state of the whole fabric from [status.Read]: problems, elections, groups, jobs,
// streams, locks, values and durable messages. Any process can report these, so an alert fires even
// if the affected processes are gone.
//
// Each scrape reads from NATS, with a timeout of 3 s. To limit the load on the server in a fabric of more
// than 32 members, only the coordinator and passive nodes report these metrics there.
func Fabric(node *fabric.Node) prometheus.Collector {
	return fabricCollector(node, slices.Concat(gauge.FabricWide, gauge.Mail))
}

func fabricCollector(node *fabric.Node, families []*gauge.Family) prometheus.Collector {
	source, ctx := gauge.New(node), context.WithoutCancel(node.Context())
	return newCollector(families, prometheus.Labels{"fabric": source.Fabric()}, func() (string, []gauge.Sample) { return "", source.ReadFabric(ctx) })
}

// Collector collects the metrics of node: its connection, lease, terms, shares and messages, and its view
// of the members. They remain readable after the node has closed.
func Collector(node *fabric.Node) prometheus.Collector {
	source := gauge.New(node)
	// A constant label lets a program with nodes of several fabrics register all of them.
	return newCollector(gauge.Process, prometheus.Labels{"fabric": source.Fabric()}, func() (string, []gauge.Sample) { return "", source.Read() })
}

// Mail collects the metrics of durable messages from snapshots. last returns the latest snapshot,
// or nil. [Fabric] includes the same metrics, and reads its own snapshots.
func Mail(last func() *status.Fabric) prometheus.Collector {
	return newCollector(gauge.Mail, nil, func() (string, []gauge.Sample) {
		if f := last(); f != nil {
			return gauge.Label(f.Cluster, f.Env), gauge.SamplesOf(f)
		}
		return "", nil
	})
}

// A collector adapts samples of package gauge to prometheus.Collector.
type collector struct {
	read        func() (fabric string, _ []gauge.Sample)
	constLabels prometheus.Labels // holds the label fabric; if nil, read returns that label's value
	descs       map[*gauge.Family]*prometheus.Desc
}

func newCollector(families []*gauge.Family, fixed prometheus.Labels, read func() (string, []gauge.Sample)) *collector {
	c := &collector{read, fixed, map[*gauge.Family]*prometheus.Desc{}}
	for _, f := range families {
		var labels []string
		if fixed == nil {
			labels = append(labels, "fabric")
		}
		labels = append(labels, f.Labels...)
		c.descs[f] = prometheus.NewDesc(f.PrometheusName(), f.Help, labels, fixed)
	}
	return c
}

func (c *collector) Describe(descs chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		descs <- d
	}
}

func (c *collector) Collect(metrics chan<- prometheus.Metric) {
	fabric, samples := c.read()
	for _, s := range samples {
		if c.descs[s.Family] == nil {
			continue
		}
		kind, labels := prometheus.GaugeValue, []string(nil)
		if s.Counter {
			kind = prometheus.CounterValue
		}
		if c.constLabels == nil {
			labels = append(labels, fabric)
		}
		labels = append(labels, s.LabelValues...)
		metrics <- prometheus.MustNewConstMetric(c.descs[s.Family], kind, s.Value, labels...)
	}
}
