package pipe

import (
	"bufio"
	"errors"
	"strings"
	"testing"
)

func TestReadLines(t *testing.T) {
	const limit = 40 << 10 // more than the reader's buffer
	in := "\r\none\n" + strings.Repeat("x", 2*limit) + "y\ntwo\r\n" + strings.Repeat("x", limit-1) + "\nlast"
	var got []string
	for line, err := range readLines(bufio.NewReaderSize(strings.NewReader(in), 4<<10), limit) {
		switch {
		case errors.Is(err, errLineTooLong):
			got = append(got, "too long")
		case len(line) > 100:
			got = append(got, "long")
		default:
			got = append(got, string(line))
		}
	}
	if want := "one,too long,two,long,last"; strings.Join(got, ",") != want {
		t.Errorf("got %q, want %q", got, want)
	}
	endless := strings.NewReader(strings.Repeat("x", 10*limit))
	for _, err := range readLines(bufio.NewReaderSize(endless, 4<<10), limit) {
		if !errors.Is(err, errLineTooLong) || endless.Len() < 8*limit {
			t.Errorf("got %v with %d bytes unread, want errLong as soon as the limit is passed", err, endless.Len())
		}
	}
}
