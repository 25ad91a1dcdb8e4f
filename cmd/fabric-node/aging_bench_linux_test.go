package main

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

var (
	agingNames   = flag.Int("aging.names", 25_000, "how many names the old fabric of BenchmarkAging has deleted")
	agingProgram = flag.String("aging.program", "", "the fabric-node whose web BenchmarkAging measures")
)

// BenchmarkAging runs commands with their default timeouts, at a round trip of 20 ms, in a new fabric, an
// old one, and one with many live jobs. The servers run in this process, so B/op includes them.
//
//	go test ./cmd/fabric-node -run '^$' -bench Aging -benchtime 1x -aging.program /path/to/fabric-node
func BenchmarkAging(b *testing.B) {
	testenv.SetHome(b)
	b.Run("servers=1", func(b *testing.B) { benchmarkAges(b, natstest.Start(b).URL()) })
	b.Run("servers=3", func(b *testing.B) { benchmarkAges(b, natstest.StartCluster(b, 3).URLs()[0]) })
}

func benchmarkAges(b *testing.B, url string) {
	proxy := natstest.NewProxy(b, strings.TrimPrefix(url, "nats://"), 1)
	proxy.Delay(10 * time.Millisecond)
	for _, age := range []struct {
		name                    string
		deleted, departed, live int
	}{{"new", 0, 0, 0}, {"old", *agingNames, 128, 0}, {"live", 0, 0, *agingNames * 2 / 5}} {
		b.Run(age.name, func(b *testing.B) {
			f := newAgingFabric(b, fabric.Config{Cluster: age.name, URL: url}, natstest.Dial(b, url))
			f.addDepartures(age.departed, false)
			f.addDeletedNames(age.deleted)
			f.copyName("livejob", age.live)

			for _, c := range agingCommands {
				b.Run(c.line, func(b *testing.B) {
					var traffic trafficMeter
					b.ReportAllocs()
					for b.Loop() {
						natstest.Check(b, f.run(b.Context(), c.line+" -s "+proxy.Addr(), c.output, nats.SetCustomDialer(&traffic)))
					}
					b.ReportMetric(float64(traffic.requests.Load())/float64(b.N), "requests/op")
					b.ReportMetric(float64(traffic.received.Load())/float64(b.N)/1e6, "received-MB/op")
				})
			}
			b.Run("web scrape", func(b *testing.B) { benchmarkWeb(b, age.name, proxy.Addr()) })
		})
	}
}

// startMeasuredWeb runs the command web of -aging.program until the benchmark ends.
func startMeasuredWeb(b *testing.B, cluster, server string) (addr string, pid int) {
	if *agingProgram == "" {
		b.Skip("set -aging.program")
	}
	addr = fmt.Sprint("127.0.0.1:", natstest.Must(natstest.FreePort())(b))
	web := exec.Command(*agingProgram, "web", "-k", cluster, "-s", server, "--http", addr)
	natstest.DieWithParent(web)
	natstest.Check(b, web.Start())
	b.Cleanup(func() {
		web.Process.Kill()
		web.Wait()
	})
	return addr, web.Process.Pid
}

// benchmarkWeb measures the scrapes of a web process after the first, and its peak of resident memory.
func benchmarkWeb(b *testing.B, cluster, server string) {
	addr, pid := startMeasuredWeb(b, cluster, server)
	scrape := func() (readable bool) {
		resp, err := http.Get("http://" + addr + "/metrics")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return bytes.Contains(body, []byte(`status_readable{fabric="`+cluster+`/production"} 1`))
	}
	natstest.Eventually(b, "the first scrape", scrape)
	for b.Loop() {
		b.StopTimer()
		time.Sleep(2 * time.Second) // until the last result is no longer reused
		b.StartTimer()
		if !scrape() {
			b.Error("a scrape could not read the fabric")
		}
	}
	reportPeakMemory(b, pid)
}

func reportPeakMemory(b *testing.B, pid int) {
	state := natstest.Must(os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)))(b)
	_, peak, _ := strings.Cut(string(state), "VmHWM:")
	var kiB float64
	natstest.Must(fmt.Sscan(peak, &kiB))(b)
	b.ReportMetric(kiB*1024/1e6, "peak-resident-MB")
}

// A trafficMeter dials connections, and counts what they carry.
type trafficMeter struct{ requests, received atomic.Int64 }

func (m *trafficMeter) Dial(network, address string) (net.Conn, error) {
	c, err := net.Dial(network, address)
	return meteredConn{c, m}, err
}

type meteredConn struct {
	net.Conn
	meter *trafficMeter
}

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.meter.received.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(p []byte) (int, error) {
	c.meter.requests.Add(int64(bytes.Count(p, []byte("PUB "))))
	return c.Conn.Write(p)
}
