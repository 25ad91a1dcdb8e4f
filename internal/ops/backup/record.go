package backup

// A record is one message in the file. Its numbers are decimal:
//
//	SEQUENCE UNIX_NANOSECONDS HEADER_BYTES DATA_BYTES SUBJECT\n
//	the header block, if any, and the data\n

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

const (
	maxLineBytes    = 1 << 20
	maxMessageBytes = 64 << 20
)

// appendRecord appends the record of m to buf. It refuses what a recordReader would refuse.
func appendRecord(buf []byte, m streamcopy.Message) ([]byte, error) {
	start := len(buf)
	for _, n := range []int64{int64(m.Seq), m.Time.UnixNano(), int64(len(m.Header)), int64(len(m.Data))} {
		if n < 0 {
			return nil, fmt.Errorf("the sequence or the time of message %d is out of range", m.Seq)
		}
		buf = append(strconv.AppendInt(buf, n, 10), ' ')
	}
	buf = append(append(buf, m.Subject...), '\n')

	if m.Subject == "" || strings.Contains(m.Subject, "\n") || len(buf)-start > maxLineBytes {
		return nil, fmt.Errorf("message %d has an invalid subject", m.Seq)
	}
	if m.Size() > maxMessageBytes {
		return nil, fmt.Errorf("message %d has more than %d MiB", m.Seq, maxMessageBytes>>20)
	}
	buf = append(buf, m.Header...)
	buf = append(buf, m.Data...)
	return append(buf, '\n'), nil
}

// A recordReader decodes records.
type recordReader struct {
	in   *bufio.Reader // its size is the limit of a line
	body []byte        // of the latest message
}

func newRecordReader(r io.Reader) *recordReader {
	return &recordReader{in: bufio.NewReaderSize(r, maxLineBytes)}
}

// next returns a message whose header and data are valid until the next call. It returns [io.EOF]
// only between two records.
func (r *recordReader) next() (streamcopy.Message, error) {
	var m streamcopy.Message
	line, err := r.in.ReadSlice('\n')
	if len(line) == 0 {
		return m, err
	}
	if err != nil {
		return m, fmt.Errorf("a record's first line does not end: %v", err)
	}

	var seq, nanoseconds, headerBytes, dataBytes uint64
	rest := line[:len(line)-1]
	for _, number := range []*uint64{&seq, &nanoseconds, &headerBytes, &dataBytes} {
		var field []byte
		field, rest, _ = bytes.Cut(rest, []byte(" "))
		*number, err = strconv.ParseUint(string(field), 10, 63)
		if err != nil || len(rest) == 0 {
			return m, errors.New("a record's first line is invalid")
		}
	}
	m = streamcopy.Message{Seq: seq, Time: time.Unix(0, int64(nanoseconds)).UTC(), Subject: string(rest)}

	size := headerBytes + dataBytes
	if size > maxMessageBytes {
		return m, fmt.Errorf("message %d has more than %d MiB", seq, maxMessageBytes>>20)
	}
	r.body = slices.Grow(r.body[:0], int(size)+1)[:size+1]
	if _, err := io.ReadFull(r.in, r.body); err != nil {
		return m, fmt.Errorf("message %d is incomplete: %v", seq, err)
	}
	if r.body[size] != '\n' {
		return m, fmt.Errorf("message %d has a wrong length", seq)
	}
	m.Header = r.body[:headerBytes]
	m.Data = r.body[headerBytes:size]
	return m, nil
}
