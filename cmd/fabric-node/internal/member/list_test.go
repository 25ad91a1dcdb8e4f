package member

import (
	"bytes"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/doctor"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func bufferedApp(output string) (a *cli.App, stdout, stderr *bytes.Buffer) {
	stdout, stderr = new(bytes.Buffer), new(bytes.Buffer)
	opts := cli.Options{Cluster: "mycluster", Env: "dev", Output: output}
	return &cli.App{Opts: opts, Stdout: stdout, Stderr: stderr, AsyncStderr: stderr}, stdout, stderr
}

func TestPrintMembers(t *testing.T) {
	joined := time.Date(2026, 3, 4, 5, 6, 7, 800_000_000, time.FixedZone("", 3600))
	view := fabric.View{Epoch: 4, Members: []fabric.Member{
		{PID: "a", Incarnation: 10, Host: "h1", Since: joined, Meta: map[string]string{"zone": "b", "role": "web"}, Level: 2},
		{PID: "b-long", Incarnation: 20, Host: "h2", Since: joined, Level: 2},
	}}
	for _, tt := range []struct {
		output string
		view   fabric.View
		want   string
	}{
		{"ndjson", fabric.View{}, `{"cluster":"mycluster","env":"dev","epoch":0,"members":[]}` + "\n"},
		{"ndjson", view, `{"cluster":"mycluster","env":"dev","epoch":4,"level":1,"members":[` +
			`{"pid":"a","incarnation":10,"host":"h1","state":"up","since":"2026-03-04T04:06:07.8Z","meta":{"role":"web","zone":"b"},"level":2},` +
			`{"pid":"b-long","incarnation":20,"host":"h2","state":"up","since":"2026-03-04T04:06:07.8Z","meta":{},"level":2}]}` + "\n"},
		{"json", fabric.View{}, "{\n  \"cluster\": \"mycluster\",\n  \"env\": \"dev\",\n  \"epoch\": 0,\n  \"members\": []\n}\n"},
		{"table", fabric.View{}, ""},
	} {
		a, stdout, _ := bufferedApp(tt.output)
		natstest.Check(t, printMembers(a, tt.view, doctor.Releases{Fabric: 1}))
		if got := stdout.String(); got != tt.want {
			t.Errorf("-o %s: got %s\nwant %s", tt.output, got, tt.want)
		}
	}
	a, stdout, stderr := bufferedApp("table")
	natstest.Check(t, membersTable(a, view, doctor.Releases{}, joined.Add(90*time.Minute)))
	want := "" +
		"PID     STATE  HOST     UP  INCARNATION  META\n" +
		"a       up     h1    1h30m           10  role=web zone=b\n" +
		"b-long  up     h2    1h30m           20\n"
	if got := stdout.String(); got != want {
		t.Errorf("table:\n%s\nwant:\n%s", got, want)
	}
	if want := "fabric-node: 2 members in mycluster/dev, epoch 4\n"; stderr.String() != want {
		t.Errorf("stderr %q, want %q", stderr, want)
	}
}
