package roster

import (
	"bytes"
	"compress/flate"
	"encoding/base64"
	"encoding/json"
	"io"
	"sort"
	"sync"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// A stored view keeps its members and departures in one compressed field: the announcement that leads from
// an empty view to this one. That takes a sixth of the size of JSON, or less. ParseView also reads the
// plain JSON of release 0.1.0.

// maxCompressionRatio limits the decompressed size of the members and departures to this multiple of the
// largest record, so that a forged record cannot exhaust memory.
const maxCompressionRatio = 16

// compressors pools the writers, because each takes more than a megabyte.
var compressors = sync.Pool{New: func() any {
	w, _ := flate.NewWriter(nil, flate.BestSpeed) // this fails only for unknown levels
	return w
}}

// encodeRecord returns the view as it is stored in the bucket.
func (v *View) encodeRecord() ([]byte, error) {
	r := *v
	r.Members, r.Gone = nil, nil
	r.Packed = compress(announcement{PID: v.PID, Set: v.Members, Gone: v.Gone}.encode())
	return json.Marshal(r)
}

// unpack sets the members and departures from the compressed field.
func (v *View) unpack() error {
	if v.Packed == nil {
		return nil
	}
	data, err := decompress(v.Packed)
	if err != nil {
		return err
	}
	a, err := decodeAnnouncement(data)
	v.Members = a.Set
	v.Gone = a.Gone
	v.Packed = nil
	return err
}

// parseViewHead decodes the beginning of a record, up to the coordinator's PID. The result has only
// the key, the epoch and the token. It reports false if those do not come first.
func parseViewHead(head []byte) (*View, bool) {
	v := new(View)
	fields, _, found := bytes.Cut(head, []byte(`,"pid":`))
	err := json.Unmarshal([]byte(string(fields)+"}"), v)
	return v, found && err == nil && v.Epoch != 0 && v.Token != 0
}

func compress(data []byte) []byte {
	w := compressors.Get().(*flate.Writer)
	defer compressors.Put(w)
	var out bytes.Buffer
	w.Reset(&out)
	_, _ = w.Write(data) // a write into memory cannot fail
	_ = w.Close()
	return out.Bytes()
}

func decompress(packed []byte) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(packed)), maxCompressionRatio*kv.MaxRecord+1))
	if err == nil && len(data) > maxCompressionRatio*kv.MaxRecord {
		err = errWire
	}
	return data, err
}

// encodedSize returns how many bytes the members take in a record.
func encodedSize(members []*Member) int {
	data := announcement{Set: members}.encode()
	return max(base64.StdEncoding.EncodedLen(len(compress(data))), len(data)/maxCompressionRatio) // both the compressed and the raw size are limited
}

// truncateToFit returns the longest prefix of members that fits into a record, and its encoded size.
func truncateToFit(members []*Member) ([]*Member, int) {
	total := encodedSize(members)
	if total <= maxMemberBytes {
		return members, total
	}
	n := sort.Search(len(members), func(i int) bool { return encodedSize(members[:i+1]) > maxMemberBytes })
	return members[:n], maxMemberBytes
}

// Full reports whether another member of the size of the largest would not fit into the view's record.
func (v *View) Full() bool {
	largest := 0
	for _, m := range v.Members {
		largest = max(largest, m.size())
	}
	return encodedSize(v.Members)+largest > maxMemberBytes
}
