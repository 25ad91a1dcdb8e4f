//go:build unix

package tests

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func runGateway(t *testing.T, e example) {
	runGatewayOnOneServer(t, e)
	runGatewayOnThreeServers(t, e)
}

// Three replicas go through a deploy, a kill and the loss of a server, while their clients keep
// reconnecting. Every client gets every message once and in order.
func runGatewayOnThreeServers(t *testing.T, e example) {
	servers := natstest.StartProcesses(t, 3)
	e.url = servers.URL()
	addrs := []string{freeAddr(), freeAddr(), freeAddr()}
	replicas := make([]*process, len(addrs))
	start := func(i int) {
		replicas[i] = e.start(fmt.Sprint("gw-", i), addrs[i])
		awaitResponse(t, http.MethodGet, addrs[i]+"/users", "", "200")
	}
	for i := range replicas {
		start(i)
	}

	ctx, stopTraffic := context.WithCancel(t.Context())
	var traffic sync.WaitGroup
	defer traffic.Wait()
	defer stopTraffic()
	clients := make([]gatewayClient, len(addrs))
	for i := range clients {
		clients[i].read(ctx, addrs[i]) // gets an ID from before the first message
		traffic.Go(func() { clients[i].listen(ctx, addrs, i) })
	}
	traffic.Go(func() { postNumbers(ctx, addrs) })
	awaitProgress := func(after string) {
		t.Helper()
		for i := range clients {
			want := len(clients[i].received()) + 30
			natstest.Eventually(t, "further messages after "+after, func() bool { return len(clients[i].received()) >= want })
		}
	}
	awaitProgress("the start")

	for i := range replicas {
		replicas[i].stop()
		start(i)
	}
	awaitProgress("the deploy")

	replicas[1].kill()
	start(1)
	awaitProgress("the kill")

	servers.Kill(servers.LeaderOf("CHAT"))
	awaitProgress("the loss of a server")

	for i := range clients {
		for number, got := range clients[i].received() {
			if want := fmt.Sprintf(`"%d"`, number); got != want {
				t.Fatalf("client %d got %s, want %s", i, got, want)
			}
		}
	}
	for _, p := range replicas {
		p.stop()
	}
}

// postNumbers posts 0, 1, 2 and so on, to ada and to everyone in turn. It retries each message on
// the next replica, until one has stored it.
func postNumbers(ctx context.Context, addrs []string) {
	paths := []string{"/users/ada", "/users"}
	for number, attempt := 0, 0; pause.For(ctx, 20*time.Millisecond) == nil; attempt++ {
		url, text := "http://"+addrs[attempt%len(addrs)]+paths[number%len(paths)], fmt.Sprint(number)
		req := must(http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(text)))
		req.Header.Set("Idempotency-Key", text)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			continue
		}
		res.Body.Close()
		if res.StatusCode == http.StatusOK {
			number++
		}
	}
}

// A gatewayClient is one of ada's browsers.
type gatewayClient struct {
	lastID string

	mu       sync.Mutex // guards messages
	messages []string
}

// listen moves to the next replica whenever its connection ends, and at the latest after a second.
func (c *gatewayClient) listen(ctx context.Context, addrs []string, first int) {
	for i := first; pause.For(ctx, 200*time.Millisecond) == nil; i++ {
		c.read(ctx, addrs[i%len(addrs)])
	}
}

func (c *gatewayClient) read(ctx context.Context, addr string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req := must(http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/users/ada", nil))
	req.Header.Set("Last-Event-ID", c.lastID)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return
	}
	defer res.Body.Close()

	// An event counts only once its empty line has arrived.
	event := map[string]string{}
	for lines := bufio.NewScanner(res.Body); lines.Scan(); {
		if field, value, ok := strings.Cut(lines.Text(), ": "); ok {
			event[field] = value
		} else if lines.Text() == "" {
			c.record(event)
			clear(event)
		}
	}
}

func (c *gatewayClient) record(event map[string]string) {
	c.lastID = event["id"]
	if data, ok := event["data"]; ok {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.messages = append(c.messages, data)
	}
}

func (c *gatewayClient) received() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.messages)
}
