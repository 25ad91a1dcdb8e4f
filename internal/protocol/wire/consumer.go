package wire

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
)

// Consumers names the JetStream consumers with which one PID reads streams in package consume. The names are fixed, so
// that permissions can allow these consumers and no others.
type Consumers struct{ prefix string }

// Permissions allow this many names for each stream. A member of a group needs one reader most of the time, and five
// at most.
const (
	allowedReaders  = 10
	allowedCounters = 2
)

// ConsumersOf returns the names for a PID. They have a hash of the fabric's name and the PID, because they must be short:
// the server repeats the name with each message.
func ConsumersOf(cluster, env, pid string) Consumers {
	sum := sha256.Sum256([]byte(names.WriteSpace(cluster, env) + " " + pid))
	return Consumers{"fab-" + strconv.FormatUint(binary.BigEndian.Uint64(sum[:]), 36) + "-"}
}

// Reader returns name n, from 0, of the consumers of a member.
func (c Consumers) Reader(n int) string { return c.prefix + "r" + strconv.Itoa(n) }

// Counter returns name n, from 0, of the consumers that count how far a group is behind. A process that counts need not
// hold its PID.
func (c Consumers) Counter(n int) string { return c.prefix + "c" + strconv.Itoa(n) }

// IsGroupConsumer reports whether name has the form of a Reader or a Counter.
func IsGroupConsumer(name string) bool {
	parts := strings.Split(name, "-")
	if len(parts) != 3 || parts[0] != "fab" {
		return false
	}
	kind := strings.TrimRight(parts[2], "0123456789")
	return kind != parts[2] && (kind == "r" || kind == "c")
}

// Needs returns the subjects that the PID publishes to in order to use a stream. api is the prefix of JetStream's API.
// count suffices to see how far a group is behind. A member of a group also needs read.
func (c Consumers) Needs(api, stream string) (count, read []string) {
	verbs := func(name string) []string {
		name = stream + "." + name
		return []string{api + "CONSUMER.CREATE." + name, api + "CONSUMER.MSG.NEXT." + name, api + "CONSUMER.DELETE." + name}
	}
	count, read = []string{api + "STREAM.INFO." + stream}, []string{api + "STREAM.MSG.GET." + stream}
	for n := range allowedCounters {
		count = append(count, verbs(c.Counter(n))...)
	}
	for n := range allowedReaders {
		read = append(read, verbs(c.Reader(n))...)
	}
	return count, read
}
