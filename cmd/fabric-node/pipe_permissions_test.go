//go:build unix

package main

import (
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// A program needs no other permissions than those that are printed for a candidate.
func TestPipePermissions(t *testing.T) {
	t.Parallel()
	code, out, errs := runCLI(t, "permissions", "-k", "shop", "--accounts", "shared", "root=admin", "web-1=candidate")
	if code != exit.OK {
		t.Fatalf("exit code %d: %s", code, errs)
	}
	opts := &server.Options{}
	if err := opts.ProcessConfigString(strings.NewReplacer("$FABRIC_PASSWORD_root", "r", "$FABRIC_PASSWORD_web_1", "w").Replace(out)); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	opts.JetStream = true
	url := "nats://" + natsServer(t, opts)
	startPipeAs(t, []string{"NATS_USER=root", "NATS_PASSWORD=r"}, url, "-i", "root")
	p := startPipeAs(t, []string{"NATS_USER=web-1", "NATS_PASSWORD=w"}, url, "-i", "web-1", "--role", "candidate")
	p.says(`{"op":"campaign","name":"boss"}`)
	p.gets(fields{"type": "leading"})
	p.says(`{"op":"join","group":"crawl"}`)
	p.gets(fields{"type": "work", "first": 0})
	for id, line := range []string{
		`"op":"put","name":"boss","key":"k","data":"v"`, `"op":"get","name":"boss","key":"k"`, `"op":"put","group":"crawl","index":0,"key":"k"`,
		`"op":"get","group":"crawl","key":"k"`, `"op":"send","to":"root"`, `"op":"broadcast"`, `"op":"publish","topic":"t"`, `"op":"join","topic":"t"`,
		`"op":"serve","service":"s"`, `"op":"send","to":"root","mode":"reliable"`, `"op":"resign","name":"boss"`, `"op":"leave","group":"crawl"`, `"op":"leave","topic":"t"`,
	} {
		p.says(`{"id":%d,%s}`, id, line)
		if got := p.gets(fields{"type": "result", "id": id}); got["error"] != nil {
			t.Errorf("%s: %v", line, got["error"])
		}
	}
}
