package pipe

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
)

// maxLine limits the length of a command. It is twice MaxInput, because all of the data may be escaped.
const maxLine = 2 * cli.MaxInput

var errLineTooLong = fmt.Errorf("the line has more than %d MiB, which no NATS server accepts: end each line with a line break", maxLine>>20)

// readLines yields the lines of r that are not empty. The last line may lack its line break. As soon as a
// line exceeds limit, readLines yields errLineTooLong, and skips the rest of that line. A line is
// valid only until the next one is read.
func readLines(r *bufio.Reader, limit int) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		var parts [][]byte // a single slice that grows would need several times the memory
		for size := 0; ; {
			part, err := r.ReadSlice('\n')
			if isWhole := size == 0 && err == nil && len(part) <= limit; isWhole { // needs no copy
				if line := bytes.TrimSpace(part); len(line) > 0 && !yield(line, nil) {
					return
				}
				continue
			}

			if size <= limit {
				parts, size = append(parts, bytes.Clone(part)), size+len(part)
				if size > limit {
					parts = nil
					if !yield(nil, errLineTooLong) {
						return
					}
				}
			}
			if errors.Is(err, bufio.ErrBufferFull) {
				continue
			}
			line := bytes.TrimSpace(bytes.Join(parts, nil))
			parts, size = nil, 0
			if err != nil && !errors.Is(err, io.EOF) || len(line) > 0 && !yield(line, nil) || err != nil {
				return
			}
		}
	}
}
