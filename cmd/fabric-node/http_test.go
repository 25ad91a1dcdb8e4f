//go:build unix

package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startWithHTTP starts fabric-node with --http on a free port, and returns its address.
func startWithHTTP(t *testing.T, args ...string) string {
	t.Helper()
	p := command(t, append([]string{args[0], "--http", "127.0.0.1:0"}, args[1:]...)...).start()
	t.Cleanup(p.stop)
	return p.httpURL()
}

// httpURL waits until the process prints the URL at which it serves HTTP, and returns it.
func (p *proc) httpURL() string { return p.prints(`at (http://\S+)\s`)[1] }

// checkResponse gets url, and checks the status code and that the body contains all parts. It returns the
// body.
func checkResponse(t *testing.T, url string, want int, parts ...string) string {
	t.Helper()
	code, text := get(t, url)
	if code != want {
		t.Errorf("%s answers %d, want %d: %.200s", url, code, want, text)
	}
	contains(t, url, text, parts...)
	return text
}

// get returns the code and the text of an answer.
func get(t *testing.T, url string) (int, string) { return getAs(t, url, "") }

// getAs is get with another name of the host.
func getAs(t *testing.T, url, host string) (int, string) {
	t.Helper()
	request := natstest.Must(http.NewRequestWithContext(t.Context(), "GET", url, nil))(t)
	request.Host = host
	r := natstest.Must(http.DefaultClient.Do(request))(t)
	defer r.Body.Close()
	return r.StatusCode, string(must(io.ReadAll(r.Body)))
}

// awaitStatusCode polls url until the response has the status code.
func awaitStatusCode(t *testing.T, url string, code int) {
	t.Helper()
	until(t, fmt.Sprintf("^%d ", code), func() string { return fmt.Sprintln(get(t, url)) })
}

// A member and a wrapped command are probed, and their metrics read.
func TestHTTP(t *testing.T) {
	t.Parallel()
	addr := natsServer(t, &server.Options{JetStream: true})
	at := startWithHTTP(t, "run", "-s", addr, "-k", "shop", "-i", "web-1", "--elect", "billing", "-n", "2")
	awaitStatusCode(t, at+"/leader?election=billing", 200)
	awaitStatusCode(t, at+"/readyz", 200)
	checkResponse(t, at+"/metrics", 200, `natsfabric_leader{election="billing",fabric="shop/production"} 1`)
	checkResponse(t, at+"/", 200, "<!doctype html>")
	for path, want := range map[string]int{"/leader?election=billing": 200, "/leader?election=other": 503, "/readyz": 200} {
		request := must(http.NewRequestWithContext(t.Context(), http.MethodOptions, at+path, nil)) // the default of HAProxy's health checks
		request.Host = "haproxy.example.com"
		r := natstest.Must(http.DefaultClient.Do(request))(t)
		r.Body.Close()
		if r.StatusCode != want {
			t.Errorf("OPTIONS %s: %d, want %d", path, r.StatusCode, want)
		}
	}
	_, text := getAs(t, at, "status.example.com")
	flag := regexp.MustCompile("--([a-z-]+)").FindStringSubmatch(text)
	if run, _, err := newRoot(&cli.App{}).Find([]string{"run"}); err != nil || flag == nil || run.Flags().Lookup(flag[1]) == nil {
		t.Errorf("a request for another host is told of a flag that run does not have: %s", text)
	}
	observer := startWithHTTP(t, "web", "-s", addr, "-k", "shop")
	awaitStatusCode(t, observer+"/readyz", 200)
	if text := checkResponse(t, observer+"/status.json", 200, `"pid":"web-1"`); strings.Contains(text, addr) {
		t.Errorf("the observer's status.json names the server: %s", text)
	}
	checkResponse(t, observer+"/metrics", 200, `natsfabric_mail_waiting_messages{fabric="shop/production"} 0`)
	// The metrics are refused under a name that a foreign web site can have. Probes are answered under any name.
	for path, want := range map[string]int{"/metrics": http.StatusMisdirectedRequest, "/livez": http.StatusOK} {
		if code, _ := getAs(t, observer+path, "rebound.example.net"); code != want {
			t.Errorf("%s under a foreign name: %d, want %d", path, code, want)
		}
	}

	at = startWithHTTP(t, "lead", "-s", addr, "-k", "shop", "-i", "web-2", "billing", "--", "sleep", "100")
	awaitStatusCode(t, at+"/readyz", 200)
	checkResponse(t, at+"/leader?election=billing", 503)                                                   // it waits to lead
	expect(t, exit.Usage, "run", "-s", addr, "--http", strings.TrimPrefix(at, "http://")).stderr("--http") // the address is in use
}

// A process that waits for its server lives, and is not ready.
func TestHTTPBeforeJoin(t *testing.T) {
	t.Parallel()
	silent := listener(t, func(net.Conn) {}) // takes connections, and is no NATS server
	at := startWithHTTP(t, "run", "-s", silent, "-k", "shop")
	checkResponse(t, at+"/livez", 200)
	checkResponse(t, at+"/readyz", 503, "not started")
	checkResponse(t, at+"/", 503, "waiting for NATS")
}
