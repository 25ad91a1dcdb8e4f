package consume

import (
	"bytes"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

// isUnmarkedRecord reports whether m is a fence or an output cursor that a release up to 0.9.0 has
// stored without streamrecord.Header. Mistaking a user's message for one would lose it, so m must
// have both the content of such a record and its guard, a compare-and-set on its own subject.
//
// This needs the data, which ReadLag and scans do not read. So unlike a marked record, m belongs to
// a partition, whose cursor has to pass it.
func isUnmarkedRecord(m *Message) bool {
	if m.Header.Get(jetstream.ExpectedLastSubjSeqHeader) == "" {
		return false
	}
	guarded := m.Header.Get(jetstream.ExpectedLastSubjSeqSubjHeader)
	guardsOwnSubject := guarded == "" || guarded == m.Subject
	return guardsOwnSubject && (streamrecord.IsFence(m.Data) || isOutputCursor(m.Data))
}

// isOutputCursor reports whether data has the fields that every release writes in an output cursor.
func isOutputCursor(data []byte) bool {
	if !bytes.HasPrefix(data, []byte(`{"stream":"`)) || !bytes.Contains(data, []byte(`,"key_token":`)) {
		return false
	}
	stored, ok := consumerecord.ParseOutputCursor(data)
	return ok && !stored.Created.IsZero() && stored.PID != "" && stored.Nonce != ""
}
