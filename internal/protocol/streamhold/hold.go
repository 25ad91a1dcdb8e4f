// Package streamhold declares the mark of a stream that is on hold: an embedded server has lowered
// its size limit to its current size, because the disk is nearly full.
package streamhold

import (
	"strconv"
	"strings"
)

// Key is the key of the mark in the stream's metadata.
const Key = "natsfabric_held"

// Format returns the mark with which a server remembers the stream's previous limit.
func Format(server string, bytes int64) string { return server + " " + strconv.FormatInt(bytes, 10) }

// Parse returns the previous limit from a mark.
func Parse(mark string) (bytes int64, ok bool) {
	_, size, _ := strings.Cut(mark, " ")
	bytes, err := strconv.ParseInt(size, 10, 64)
	return bytes, err == nil
}
