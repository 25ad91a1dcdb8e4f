package roster

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestViewHasParsedReports(t *testing.T) {
	members := []struct {
		more string
		want lease.Report
	}{
		{`{"no_services":true}`, lease.Report{NoServices: true}},
		{``, lease.Report{}},
		{`{"no_services":true}`, lease.Report{NoServices: true}},
		{`{"abandoned_conns":2,"later":1}`, lease.Report{AbandonedConns: 2}},
		{`{"no_services":true,"abandoned_conns":"x"}`, lease.Report{}},
	}
	v := &View{Key: "v.x", Epoch: 1, PID: "0"}
	for i, m := range members {
		v.Members = append(v.Members, &Member{PID: fmt.Sprint(i), Inc: 1, More: json.RawMessage(m.more)})
	}

	records := map[string][]byte{"packed": natstest.Must(v.encodeRecord())(t), "plain": natstest.Must(json.Marshal(v))(t)}
	for form, record := range records {
		parsed := natstest.Must(ParseView(kv.Entry{Key: v.Key, Value: record}))(t)
		for i, m := range members {
			if got := parsed.Members[i]; got.Report != m.want || string(got.More) != m.more {
				t.Errorf("%s: %#q became %#q with the report %+v, want %+v", form, m.more, got.More, got.Report, m.want)
			}
		}
	}
}
