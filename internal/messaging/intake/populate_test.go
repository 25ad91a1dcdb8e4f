package intake

import (
	"bytes"
	"testing"
)

// populate leaves what is in the memory as it is, wherever that begins and ends.
func TestPopulate(t *testing.T) {
	const page = 4096
	data := bytes.Repeat([]byte("x"), 4*page)
	for _, from := range []int{0, 1, page - 1, page, page + 1} {
		for _, n := range []int{0, 1, page - 1, page, page + 1, 2*page + 1} {
			populate(data[from : from+n])
		}
	}
	if n := bytes.Count(data, []byte("x")); n != len(data) {
		t.Errorf("%d of %d bytes are left", n, len(data))
	}
	populate(nil)
}
