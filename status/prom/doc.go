// Package prom shows a process of a fabric to Prometheus. It is a package of its own, so that only programs
// that import it link client_golang.
//
// A program without metrics of its own needs one line:
//
//	mux.Handle("GET /metrics", prom.Handler(node))
//
// A program with a registry of its own adds collectors to it:
//
//	prometheus.MustRegister(prom.Collector(node), prom.Fabric(node))
//
// All names begin with natsfabric_. All values have a label fabric, such as "shop/production". Package
// fabric/otelfabric reports the same values to OpenTelemetry. The folder deploy/monitoring has alerts and a
// dashboard for them.
//
// The values are read when Prometheus asks. [Collector] reads them from memory, and [Fabric] from NATS.
package prom
