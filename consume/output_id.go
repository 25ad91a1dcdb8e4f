package consume

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
)

// fabricName identifies a fabric in what a group stores outside the fabric's bucket.
func fabricName(node *fabric.Node) string { return node.Cluster() + "/" + node.Env() }

// resultID returns the same text for all attempts of one group at m, and for nothing else. It
// includes the timestamp, because a recreated stream reuses sequences.
func resultID(node *fabric.Node, group string, m *Message) string {
	return fmt.Sprintf("%s/%s.%x.%d", fabricName(node), group, m.Time.UnixNano(), m.Sequence)
}

// setOutputIDs lets a stream without atomic publishing drop the outputs that an earlier attempt at
// m has stored. An ID names the output's content and its number among equal ones. Its position
// would not do, because another attempt may publish other outputs, or in another order.
func (oc *outputCommitter) setOutputIDs(m *Message, outputs []*nats.Msg) {
	if len(outputs) == 0 || oc.atomic {
		return
	}

	prefix := resultID(oc.node, oc.cfg.Group, m)
	equal := map[[sha256.Size]byte]int{}
	for _, out := range outputs {
		sum := contentHash(prefix, out)
		equal[sum]++
		if out.Header == nil {
			out.Header = nats.Header{}
		}
		out.Header.Set(jetstream.MsgIDHeader, fmt.Sprintf("%x.%d", sum[:16], equal[sum]))
	}
}

// contentHash covers prefix, and all of an output but its trace, which differs between attempts.
func contentHash(prefix string, out *nats.Msg) [sha256.Size]byte {
	text := fmt.Appendf(nil, "%q%q%x", prefix, out.Subject, sha256.Sum256(out.Data))
	for _, key := range slices.Sorted(maps.Keys(out.Header)) {
		if !strings.EqualFold(key, "traceparent") && !strings.EqualFold(key, "tracestate") {
			text = fmt.Appendf(text, "%q%q", key, out.Header[key])
		}
	}
	return sha256.Sum256(text)
}
