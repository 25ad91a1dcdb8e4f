package security

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// canary stands for a secret: it must not be seen anywhere.
const canary = "canary7xq"

// An outputRecorder collects everything that a node exposes: its log, its errors, and its values as
// formatted by fmt and JSON.
type outputRecorder struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (c *outputRecorder) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.text.Write(p)
}

func (c *outputRecorder) record(values ...any) {
	for _, v := range values {
		data, _ := json.Marshal(v)
		fmt.Fprintf(c, "%v %+v %#v %s\n", v, v, v, data)
		if err, ok := v.(error); ok {
			fmt.Fprintf(c, "%s %q\n", err.Error(), err)
		}
	}
}

// join tries to join, and records and returns the result.
func (c *outputRecorder) join(ctx context.Context, cfg fabric.Config) (*fabric.Node, error) {
	cfg.Cluster = "t"
	cfg.Logger = slog.New(slog.NewTextHandler(c, &slog.HandlerOptions{Level: slog.LevelDebug}))
	n, err := fabric.Join(ctx, cfg)
	c.record(cfg, &cfg, err, n)
	cfg.Logger.Info("config", "cfg", cfg, "node", n, "err", err)
	return n, err
}

// TestOutputRecorderDetectsSecrets checks that an outputRecorder detects a secret that is printed without Config's own
// methods.
func TestOutputRecorderDetectsSecrets(t *testing.T) {
	type bare fabric.Config
	c := &outputRecorder{}
	c.record(fabric.Config{URL: "nats://u:" + canary + "@h"})
	if strings.Contains(c.text.String(), canary) {
		t.Error("a Config shows its secret")
	}
	c.record(bare(fabric.Config{URL: "nats://u:" + canary + "@h"}))
	if !strings.Contains(c.text.String(), canary) {
		t.Error("a secret is not noticed")
	}
}

// TestSecretsStay: on every path on which Join or a node fails, no secret is in an
// error, the log, or what fmt and JSON make of configurations, nodes and events.
func TestSecretsStay(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	user := &server.User{Username: "u", Password: canary}
	serve := func(t *testing.T, tune ...func(*server.Options)) (*natstest.Server, string) {
		s := natstest.Start(t, append([]func(*server.Options){func(o *server.Options) { o.Users = []*server.User{user} }}, tune...)...)
		return s, strings.Replace(s.URL(), "nats://", "nats://u:"+canary+"@", 1)
	}
	try := func(cfg fabric.Config, want string) func(*testing.T, *outputRecorder) {
		return func(t *testing.T, c *outputRecorder) {
			n, err := c.join(natstest.Within(t, 10*time.Second), cfg)
			if err == nil {
				nodetest.Leave(t, n)
			}
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Join = %v, want %q", err, want)
			}
		}
	}
	for name, path := range map[string]func(*testing.T, *outputRecorder){
		"a URL that is none":    try(fabric.Config{URL: "nats://u:" + canary + " x@h"}, "percent-encode"),
		"a port that is none":   try(fabric.Config{URL: "nats://u:" + canary}, "not of the form"),
		"a scheme that is none": try(fabric.Config{URL: "http://u:" + canary + "@h"}, "not of the form"),
		"a list with one":       try(fabric.Config{URL: "nats://a,nats://u:%zz" + canary + "@h"}, "percent-encode"),
		"nobody is there":       try(fabric.Config{URL: "nats://u:" + canary + "@127.0.0.1:1"}, "cannot connect"),
		"no such host":          try(fabric.Config{URL: "nats://u:" + canary + "@host.invalid:1"}, "cannot connect"),
		"a token, nobody":       try(fabric.Config{URL: "nats://" + canary + "@127.0.0.1:1"}, "cannot connect"),
		"a password, nobody":    try(fabric.Config{URL: "nats://127.0.0.1:1", NATS: []nats.Option{nats.UserInfo("u", canary)}}, "cannot connect"),
		"no JetStream": func(t *testing.T, c *outputRecorder) {
			try(fabric.Config{URL: strings.Replace(nodetest.StartWithoutJetStream(t), "nats://", "nats://u:"+canary+"@", 1)}, "no JetStream")(t, c)
		},
		"wrong password": func(t *testing.T, c *outputRecorder) {
			s, _ := serve(t)
			try(fabric.Config{URL: strings.Replace(s.URL(), "nats://", "nats://u:wrong"+canary+"@", 1)}, "uthorization")(t, c)
			try(fabric.Config{URL: s.URL(), NATS: []nats.Option{nats.Token(canary + "1")}}, "uthorization")(t, c)
			try(fabric.Config{URL: s.URL(), NATS: []nats.Option{nats.UserJWTAndSeed(canary, canary)}}, "")(t, c)
		},
		"wrong password of the second connection": func(t *testing.T, c *outputRecorder) {
			s, url := serve(t)
			try(fabric.Config{URL: url, Control: []nats.Option{nats.UserInfo("u", canary+"1")}}, "both connections")(t, c)
			try(fabric.Config{
				URL: s.URL(), NATS: []nats.Option{nats.UserInfo("u", canary)}, Control: []nats.Option{nats.UserInfo("u", canary+"1")},
			}, "uthorization")(t, c)
		},
		"bad credentials": func(t *testing.T, c *outputRecorder) {
			_, url := serve(t)
			file := nodetest.TempFile(t, "x.creds", []byte("-----BEGIN USER NKEY SEED-----\n"+canary+"\n------END USER NKEY SEED------\n"))
			try(fabric.Config{URL: url, NATS: []nats.Option{nats.UserCredentials(file)}}, "")(t, c)
			try(fabric.Config{URL: url, NATS: []nats.Option{nats.UserCredentials(file + ".none")}}, "")(t, c)
		},
		"no TLS": func(t *testing.T, c *outputRecorder) {
			_, url := serve(t)
			try(fabric.Config{URL: strings.Replace(url, "nats://", "tls://", 1)}, "")(t, c)
		},
		"a permission": func(t *testing.T, c *outputRecorder) {
			_, url := serve(t, func(o *server.Options) {
				o.Users = []*server.User{{Username: "u", Password: canary, Permissions: &server.Permissions{Publish: &server.SubjectPermission{Allow: []string{"x"}}}}}
			})
			try(fabric.Config{URL: url}, "permission denied")(t, c)
		},
		"the PID in use": func(t *testing.T, c *outputRecorder) {
			_, url := serve(t)
			nodetest.Join(t, url, "a")
			n, err := c.join(natstest.Within(t, nodetest.WaitTimeout), fabric.Config{URL: url, PID: "a"})
			if err == nil {
				t.Errorf("Join = %v", n)
			}
		},
		"the bucket": func(t *testing.T, c *outputRecorder) {
			s, url := serve(t)
			js := natstest.JetStream(t, s.Connect(nats.UserInfo("u", canary)))
			natstest.Must(js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "fab_t_production"}))(t)
			try(fabric.Config{URL: url}, "want")(t, c)
		},
		"the server goes": func(t *testing.T, c *outputRecorder) {
			s, url := serve(t)
			n := natstest.Must(c.join(natstest.Within(t, nodetest.WaitTimeout), fabric.Config{URL: url, PID: "a", Lease: time.Second}))(t)
			s.Stop()
			for ev, err := range n.Events(natstest.Within(t, nodetest.WaitTimeout)) {
				c.record(ev, err, n, n.View(), n.Stats())
				if ev.Kind == fabric.Lost || err != nil {
					break
				}
			}
			ctx := natstest.Within(t, time.Second)
			c.record(n.Send(ctx, "b", nil), n.Flush(ctx), n.SetMeta(ctx, nil), n.Broadcast(ctx, nil))
			_, err := n.Request(ctx, "b", nil)
			c.record(err, n.Leave(ctx), context.Cause(n.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := &outputRecorder{}
			path(t, c)
			c.mu.Lock()
			defer c.mu.Unlock()
			for line := range strings.Lines(c.text.String()) {
				if strings.Contains(line, canary) {
					t.Errorf("the secret is in %q", line)
				}
			}
			if c.text.Len() == 0 {
				t.Error("nothing was said at all")
			}
		})
	}
}
