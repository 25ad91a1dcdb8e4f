package consumerecord

import (
	"fmt"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// The cases are records as the releases store them, shortened to the fields that matter here.
func TestParseGroup(t *testing.T) {
	const filter = `"filter":{"partition_token":2,"partitions":8}`
	for _, tt := range []struct {
		name    string
		records map[string]string // by the name of the value
		want    string            // the stream, the key token, the partitions and the skips
	}{
		{"0.2.0", map[string]string{"cursor-700": `{"stream":"ORDERS","key_token":2,"seq":9,"skips":1}`}, "ORDERS 2 1024 1"},
		{"0.3.0, sealed", map[string]string{
			"start": `{"partitions":64,"level":3}`, "cursor-1": `{"stream":"ORDERS (level 3)","key_token":2,"partitions":64,"skips":2}`,
		}, "ORDERS 2 64 2"},
		{"0.3.0, and a cursor that 0.2.0 has left", map[string]string{
			"start": `{"partitions":64}`, "cursor-0": `{"stream":"OTHER","skips":5}`, "cursor-1": `{"stream":"ORDERS","key_token":2,"partitions":64}`,
		}, "ORDERS 2 64 0"},
		{"0.4.0, before the first cursor", map[string]string{"start": `{"partitions":64,"stream":"ORDERS","key_token":2}`}, "ORDERS 2 64 0"},
		{"0.4.0, partitioned", map[string]string{
			"start":    `{"partitions":0,"stream":"ORDERS","key_token":3,` + filter + `}`,
			"cursor-7": `{"stream":"ORDERS (filter 0a)","key_token":3,"partitions":8,"skips":1}`,
			"cursor-8": `{"stream":"ORDERS (filter 0a)","key_token":3,"partitions":8,"skips":4}`,
		}, "ORDERS 3 8 1"},
		{"a filter whose start record is lost", map[string]string{"cursor-0": `{"stream":"ORDERS (filter 0a)","partitions":64}`}, "ORDERS 0 64 0"},
		{"the values of another balance group", map[string]string{"start": `17`, "cursor-0": `{"page":3}`, "cursor--1": `{"stream":"S"}`}, ""},
		{"an impossible number of partitions", map[string]string{"start": `{"stream":"S","filter":{"partitions":-1}}`}, ""},
	} {
		entries := []kv.Entry{{Key: "b"}, {Key: StartKey("other"), Value: []byte("{}")}}
		for name, value := range tt.records {
			entries = append(entries, kv.Entry{Key: bucketkey.GroupValue("g", name), Value: []byte(value)})
		}
		var groups []string
		for _, g := range ParseGroups(entries) {
			groups = append(groups, fmt.Sprint(g.Start.Stream, " ", g.Start.KeyToken, g.Start.Partitions, g.Skips()))
		}
		if got := strings.Join(groups, ", "); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

// Other releases read the records under these keys.
func TestKeys(t *testing.T) {
	got := strings.Join([]string{
		StartKey("g"), CursorKey("g", 7), RequestsKey("g"), OutputClaimKey("g"), AuditKey("g"), DismissalKey("g"),
		StragglerResultKey("g", &Straggler{ID: "x"}, 9), ReportKey("a.b", "g"), OutputSubject("bills.progress", 7),
	}, " ")
	if want := "d.g.start d.g.cursor-7 d.g.requests d.g.output d.g.audit d.g.dismissed d.g.done-x-9 n.a=b.consume.g bills.progress.7"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
