package valuerecord

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// labelDeleted stands for the size in the label of a tombstone.
const labelDeleted = "deleted"

// A Summary is what an observer needs to know of a [Record]. It is stored as the record's label,
// which is a header, so that a reader need not fetch the value.
type Summary struct {
	Base   uint64
	Exists bool
	Size   int // of the value, in bytes
}

// Summary returns the summary of r.
func (r Record) Summary() Summary { return Summary{Base: r.Base, Exists: r.Exists, Size: len(r.Data)} }

// Label returns the stored form of s.
func (s Summary) Label() string {
	if !s.Exists {
		return fmt.Sprint(s.Base, " ", labelDeleted)
	}
	return fmt.Sprint(s.Base, " ", s.Size)
}

// ParseLabel is the inverse of [Summary.Label]. It ignores further words.
func ParseLabel(label string) (s Summary, ok bool) {
	words := strings.Fields(label)
	if len(words) < 2 {
		return Summary{}, false
	}
	base, err := strconv.ParseUint(words[0], 10, 64)
	if err != nil {
		return Summary{}, false
	}
	if words[1] == labelDeleted {
		return Summary{Base: base}, true
	}

	size, err := strconv.Atoi(words[1])
	if err != nil || size < 0 || size > MaxSize {
		return Summary{}, false
	}
	return Summary{Base: base, Exists: true, Size: size}, true
}

// SummarizeHead returns the summary of the record whose first part is head. A foreign record does
// not exist. If a long record has no label, its size is an estimate, which is within 3 kB.
func SummarizeHead(head kv.Entry) Summary {
	if s, ok := ParseLabel(head.Label); ok && !head.Foreign {
		return s
	}
	if head.Pages == 0 {
		r, _ := Parse(head)
		return r.Summary()
	}

	r, ok := ParseHead(head)
	if !ok {
		return Summary{}
	}

	// A page holds about as much as the head, and on average the last page is half full.
	_, encoded, _ := bytes.Cut(head.Value, []byte(`,"data":"`))
	encodedLen := len(encoded) + head.Pages*len(head.Value) - len(head.Value)/2
	return Summary{Base: r.Base, Exists: true, Size: min(encodedLen*3/4, MaxSize)}
}
