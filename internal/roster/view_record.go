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

// The record of a view has its members and departures in one compressed field. This field
// is the announcement that leads from an empty view to this one. A member needs a sixth of its size in
// JSON, or less. Release 0.1.0 stored them as JSON, which ParseView reads, too.

// maxCompressionRatio limits the unpacked size of the members and departures: it may be maxRatio times the size of a
// record. A reader never allocates more, whatever the record says.
const maxCompressionRatio = 16

// compressors keeps the writers that compress, because each takes more than a megabyte.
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
	v.Members, v.Gone, v.Packed = a.Set, a.Gone, nil
	return err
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
	return max(base64.StdEncoding.EncodedLen(len(compress(data))), len(data)/maxCompressionRatio) // either size can be too large
}

// truncateToFit returns the members that fit into a record, counted from the first, and their size in it.
func truncateToFit(members []*Member) ([]*Member, int) {
	total := encodedSize(members)
	if total <= maxMemberBytes {
		return members, total
	}
	n := sort.Search(len(members), func(i int) bool { return encodedSize(members[:i+1]) > maxMemberBytes })
	return members[:n], maxMemberBytes
}

// Full reports whether a view has no room for another member as large as the largest.
func (v *View) Full() bool {
	largest := 0
	for _, m := range v.Members {
		largest = max(largest, m.size())
	}
	return encodedSize(v.Members)+largest > maxMemberBytes
}
