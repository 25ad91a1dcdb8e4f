package streamcopy

import (
	"bytes"
	"strconv"
	"strings"
)

// WithoutSourceIdentity edits the header of a message that a stream has got from a source. The
// server takes its position in a source from these headers, which also identify the source by its
// creation time. A copy of the source has another identity, so the server would read it again.
//
// The header changes only if isCopied reports that the copy of the source has the message with that
// sequence. Otherwise the source may use the sequence again, and the stream would skip messages.
// The format is private to nats-server 2.15.
func WithoutSourceIdentity(header []byte, isCopied func(source string, seq uint64) bool) []byte {
	const identityField = 5 // after the stream, the sequence, the filter, the transform and the subject

	_, rest, _ := bytes.Cut(header, []byte("\r\nNats-Stream-Source:"))
	line, _, _ := bytes.Cut(rest, []byte("\r\n"))
	value := bytes.TrimSpace(line)
	fields := strings.Split(string(value), " ")
	if len(fields) <= identityField {
		return header
	}
	if seq, err := strconv.ParseUint(fields[1], 10, 64); err != nil || !isCopied(fields[0], seq) {
		return header
	}
	return bytes.Replace(header, value, []byte(strings.Join(fields[:identityField], " ")), 1)
}

// MayRepeatSources reports whether a copy of the stream may get messages from its sources a second
// time, even if those are copied too. That happens if it has removed its newest message of a
// source.
func (info StreamInfo) MayRepeatSources() bool {
	return info.Config.HasSources() && info.State.Messages < info.State.LastSeq
}

// SourcesWarning returns the warning about a stream that may have lost its position in a source.
func SourcesWarning(name string) string {
	return "stream " + name + " has sources, and may copy their messages a second time; " +
		"check its messages before you start its consumers"
}
