package consume

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// Whatever counts an accepted cursor has, the next owner attempts its pending messages, and can
// resume from the cursor that it then stores.
func FuzzResumeCursor(f *testing.F) {
	f.Add([]byte(`{"stream":"S","seq":2,"upto":9,"open":[{"key":"a","seqs":[3,7],"more":true,"tries":2,"waiting":1}]}`))
	f.Add([]byte(`{"stream":"S","upto":9,"busy":true,"open":[{"key":"","seqs":[1,1,10]}],"hand":[{"seq":1,"running":true,"crashes":-1}]}`))
	f.Add([]byte(`{"stream":"S","upto":9,"open":[{"key":"a","seqs":[1],"tries":9223372036854775807,"backoff_left_ms":-1}]}`))
	f.Add([]byte(`{"stream":"S","upto":9,"open":[{"key":"a","seqs":[1]}],"hand":[{"seq":1,"running":true,"crashes":9223372036854775807}]}`))
	f.Add([]byte(`{"stream":"S","seq":9,"skipped":{"seqs":[5,1]},"skip_changes":[{"seq":1,"removed":true}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		cur, ok := consumerecord.ParseCursor(data)
		if !ok {
			return
		}
		const lastSeq, attempts = 1000, 3
		consumerecord.BacklogOf([]consumerecord.Cursor{cur})
		cur.SetPosition(min(cur.Position(), lastSeq), cur.Pending)

		s := scheduler{partitions: make([]*partition, 1), maxWorkers: 1, maxBytes: DefaultBuffer, maxPendingKeys: maxPendingKeys}
		p := s.addPartition(0, cur.Position(), cur.Pending)
		p.skips = newSkipTracker(cur, 1)
		p.inherit(cur, lastSeq, 1, attempts)
		for _, q := range p.keys {
			s.endBackoff(q)
		}

		attempted := 0
		for q := s.take(); q != nil; q = s.take() {
			attempted++
			_, inflight := p.planAttempt(q.firstSeq(), q.failures, attempts)
			if got := q.failures + inflight.Crashes + 1; got < 1 {
				t.Errorf("after %s, the attempt has the number %d, want a positive one", data, got)
			}
			s.release(q, failed, true)
		}
		if want := len(cur.Pending); attempted != want {
			t.Errorf("after %s, %d keys were attempted, want %d", data, attempted, want)
		}
		if next := p.cursorAt(p.handledUpTo(), nil); next.Seq != cur.Seq {
			t.Errorf("after %s and only failures, the cursor is at %d, want %d", data, next.Seq, cur.Seq)
		}
	})
}
