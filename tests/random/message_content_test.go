package random

import (
	"hash/crc32"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

// A content is what must arrive unchanged.
type content struct {
	messageType string
	header      nats.Header
	size        int
	checksum    uint32
}

func contentOf(m *fabric.Message) content {
	return content{messageType: m.Type, header: withoutEmptyKeys(m.Header), size: len(m.Data), checksum: crc32.ChecksumIEEE(m.Data)}
}

func (c content) equal(other content) bool {
	sameData := c.size == other.size && c.checksum == other.checksum
	return sameData && c.messageType == other.messageType && maps.EqualFunc(c.header, other.header, slices.Equal)
}

// firstChosenID is above all IDs that a node assigns in a run.
const firstChosenID = 1_000_000

// newMessage returns a message that often has a type, and often a header.
func (a *actor) newMessage(to fabric.PID, mode fabric.Mode, data []byte) *fabric.Message {
	m := &fabric.Message{To: to, Mode: mode, Data: data, Type: pick(a.dice, "", "", "T", "ShopOrder2")}
	if a.chance(10) || mode == fabric.Durable && a.chance(30) {
		m.Type = pick(a.dice, forwardType, forwardType, forwardToAllType, forwardDurableType)
	}
	if mode == fabric.Acked {
		m.Ack = pick(a.dice, fabric.Accepted, fabric.Handled)
	}
	// A report names a message by its ID, so the ledger must know that. Durable messages get no
	// reports. Their nodes assign the IDs, so that those of different senders are often equal.
	if mode != fabric.Durable {
		m.ID = firstChosenID + a.run.chosenIDs.Add(1)
	}
	if a.chance(50) {
		return m
	}

	m.Header = nats.Header{}
	for range a.below(3) {
		key := pick(a.dice, "Tenant", "tenant", "X-Request-Id", "traceparent")
		m.Header[key] = pick(a.dice, nil, []string{}, []string{""}, []string{"1"}, []string{"a b", "c: ü"})
	}
	return m
}

// withoutEmptyKeys returns a copy of h without the keys that have no values. A NATS header has one
// line for each value, so to a program such a key is the same as none.
func withoutEmptyKeys(h nats.Header) nats.Header {
	h = maps.Clone(h)
	maps.DeleteFunc(h, func(_ string, values []string) bool { return len(values) == 0 })
	return h
}
