package fabric_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestOldNamesAreNotRead: names that never come again, of pods and jobs, cost the next coordinator nothing. Their
// records go soon if the processes have left in order. The others are kept for longer, because they tell a process that
// was away that a member has crashed.
func TestOldNamesAreNotRead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		names := natstest.Fewer(3000)
		leave(t, join(t, s, "job-0"))
		crashed, link := joinLink(t, s, "job-1")
		crash(crashed, link)
		js := natstest.JetStream(t, s.Connect())
		st := natstest.Stream(t, js, "KV_fab_c_production")
		const subject = "$KV.fab_c_production.c.p."
		other := join(t, s, "job-2") // it finds that job-1 has crashed
		time.Sleep(time.Minute)
		leave(t, other)
		var ends [2]*jetstream.RawStreamMsg
		for i, want := range []string{"left", "dead"} {
			var err error
			if ends[i], err = st.GetLastMsgForSubject(t.Context(), subject+fmt.Sprint("job-", i)); err != nil || !strings.Contains(string(ends[i].Data), want) {
				t.Fatalf("job-%d: %v, %v, want it %s", i, ends[i], err, want)
			}
		}
		for i := range names {
			name, end := fmt.Sprint("job-", i+3), ends[i%2]
			m := nats.NewMsg(subject + name)
			m.Data = []byte(strings.ReplaceAll(string(end.Data), fmt.Sprint("job-", i%2), name))
			m.Header.Set("Fab-Guard", "0")
			m.Header.Set("Nats-TTL", end.Header.Get("Nats-TTL"))
			natstest.Must(js.PublishMsg(t.Context(), m))(t)
		}
		reads := func() uint64 { return natstest.Must(js.AccountInfo(t.Context()))(t).API.Total }
		a, b, c := join(t, s, "a"), join(t, s, "b"), join(t, s, "c")
		await(t, c, "a", "b", "c")
		before := reads()
		leave(t, a) // it coordinates
		await(t, c, "b", "c")
		time.Sleep(10 * time.Second)
		if n := reads() - before; n > 300 {
			t.Errorf("after a leave the others have asked JetStream %d times", n)
		}
		d := join(t, s, "d") // who comes and goes after that is followed
		await(t, c, "b", "c", "d")
		leave(t, d)
		await(t, c, "b", "c")
		leave(t, b) // renewals for two hours would take most of the test's time
		leave(t, c)
		time.Sleep(2 * time.Hour)
		info, err := st.Info(t.Context())
		if err != nil || info.State.Msgs > uint64(names/2+50) {
			t.Errorf("after two hours there are %d records, %v, want those of %d that have crashed", info.State.Msgs, err, names/2)
		}
	})
}
