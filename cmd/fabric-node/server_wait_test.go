//go:build unix

package main

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestServicesWaitForTheirServer(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	url := s.URL()
	natstest.Must(jetStreamAt(t, url).CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}))(t)
	s.Stop()
	start := func(line string) *proc {
		return command(t, append([]string{"-k", "shop", "-s", url}, strings.Fields(line)...)...).start()
	}
	const serve = " --http 127.0.0.1:0 "
	var services []*proc
	for _, line := range []string{
		"lead a" + serve + "-- sleep 100", "lead b --once 1h" + serve + "-- sleep 100", "cron @daily c" + serve + "-- true",
		"balance -p crawl" + serve + "-- sleep 100", "consume ORDERS --group orders --key-token 2" + serve + "-- true", "pipe" + serve + "-- sleep 100", "run" + serve, "web" + serve,
	} {
		services = append(services, start(line))
	}
	locker := start("lock x --wait 10m -- true")
	var impatient []*proc
	for _, line := range []string{"lead a --timeout 1s" + serve + "-- true", "web --timeout 1s" + serve, "lead a -- true", "lock x -- true", "lock x --wait 1s -- true"} {
		impatient = append(impatient, start(line))
	}
	for _, p := range append(services, locker) {
		p.prints("no server at")
	}
	stopped := start("web" + serve)
	stopped.prints("no server at")
	stopped.stop()
	if strings.Contains(stopped.log.String(), "start a server") {
		t.Errorf("web reports a signal as a failure to connect:\n%s", &stopped.log)
	}
	time.Sleep(cli.DefaultTimeout + time.Second) // nothing shows that a timeout has not fired
	for _, p := range services {
		checkResponse(t, p.httpURL()+"/livez", http.StatusOK)
		checkResponse(t, p.httpURL()+"/readyz", http.StatusServiceUnavailable)
	}
	for _, p := range impatient {
		p.exits(exit.Connect)
	}
	s.Start()
	for _, p := range services {
		awaitStatusCode(t, p.httpURL()+"/readyz", http.StatusOK)
	}
	locker.exits(exit.OK)
}
