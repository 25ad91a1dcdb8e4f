package prom

import (
	"context"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/gauge"
	"github.com/natsfabric/natsfabric/status"
)

// Handler serves the metrics of node ([Collector]) and of its fabric ([Fabric]), those of more, and those of the Go
// runtime and of the operating system's process.
func Handler(node *fabric.Node, more ...prometheus.Collector) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(Collector(node), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(more...)
	if r.Register(Fabric(node)) != nil { // more has Mail, or Fabric itself
		r.Register(fabricCollector(node, gauge.FabricWide))
	}
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{})
}

// Fabric collects what [status.Read] says of the node's whole fabric: problems, elections, groups, jobs, streams and
// durable messages. So an alert fires even if the processes that it is about are gone. Fabric asks NATS when
// Prometheus asks, for 3 s at most. In a fabric of more than 32 members, only the coordinator and passive nodes do that.
func Fabric(node *fabric.Node) prometheus.Collector {
	return fabricCollector(node, slices.Concat(gauge.FabricWide, gauge.Mail))
}

func fabricCollector(node *fabric.Node, families []*gauge.Family) prometheus.Collector {
	source, ctx := gauge.New(node), context.WithoutCancel(node.Context())
	return newCollector(families, prometheus.Labels{"fabric": source.Fabric()}, func() (string, []gauge.Sample) { return "", source.ReadFabric(ctx) })
}

// Collector collects the metrics of node: its connection, its lease, its terms and shares, its messages,
// and the members that it knows. They can still be read after the node has closed.
func Collector(node *fabric.Node) prometheus.Collector {
	source := gauge.New(node)
	// A constant label lets a program with nodes of several fabrics register all of them.
	return newCollector(gauge.Process, prometheus.Labels{"fabric": source.Fabric()}, func() (string, []gauge.Sample) { return "", source.Read() })
}

// Mail collects the durable messages of the whole fabric from snapshots. last returns the newest one, or nil:
// web.Page.Latest is such a function. [Fabric] has the same metrics, and needs no snapshots.
func Mail(last func() *status.Fabric) prometheus.Collector {
	return newCollector(gauge.Mail, nil, func() (string, []gauge.Sample) {
		if f := last(); f != nil {
			return gauge.Label(f.Cluster, f.Env), gauge.SamplesOf(f)
		}
		return "", nil
	})
}

// A collector turns samples into metrics.
type collector struct {
	read        func() (fabric string, _ []gauge.Sample)
	constLabels prometheus.Labels // either this has the label fabric, or read returns its value
	descs       map[*gauge.Family]*prometheus.Desc
}

func newCollector(families []*gauge.Family, fixed prometheus.Labels, read func() (string, []gauge.Sample)) *collector {
	c := &collector{read, fixed, map[*gauge.Family]*prometheus.Desc{}}
	for _, f := range families {
		var labels []string
		if fixed == nil {
			labels = append(labels, "fabric")
		}
		if f.Label != "" {
			labels = append(labels, f.Label)
		}
		c.descs[f] = prometheus.NewDesc(metricName(f), f.Help, labels, fixed)
	}
	return c
}

// metricName returns the family's name in the form that Prometheus recommends.
func metricName(f *gauge.Family) string {
	name := prometheus.BuildFQName("natsfabric", "", f.Name)
	if f.Unit != "" {
		name += "_" + f.Unit
	}
	if f.Counter {
		name += "_total"
	}
	return name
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
		if s.Label != "" {
			labels = append(labels, s.LabelValue)
		}
		metrics <- prometheus.MustNewConstMetric(c.descs[s.Family], kind, s.Value, labels...)
	}
}
