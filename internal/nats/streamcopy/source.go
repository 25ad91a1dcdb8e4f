package streamcopy

import (
	"bytes"
	"strings"
)

// WithoutSourceIdentity edits the header of a message that a stream has got from a source. The
// server takes its position in a source from these headers, which also identify the source by its
// creation time. A copy of the source has another identity, so the server would read it again.
//
// A source for which isCopied returns false keeps its identity, because it may have been recreated,
// with new messages from sequence 1. The format is private to nats-server 2.15.
func WithoutSourceIdentity(header []byte, isCopied func(source string) bool) []byte {
	const identityField = 5 // after the stream, the sequence, the filter, the transform and the subject

	_, rest, _ := bytes.Cut(header, []byte("\r\nNats-Stream-Source:"))
	line, _, _ := bytes.Cut(rest, []byte("\r\n"))
	value := bytes.TrimSpace(line)
	fields := strings.Split(string(value), " ")
	if len(fields) <= identityField || !isCopied(fields[0]) {
		return header
	}
	return bytes.Replace(header, value, []byte(strings.Join(fields[:identityField], " ")), 1)
}

// MayRepeatSources reports whether a copy of the stream may get messages from its sources a second
// time, even if those are copied too. That happens if it has removed its newest message of a source.
func (info StreamInfo) MayRepeatSources() bool {
	return info.Config.HasSources() && info.State.Messages < info.State.LastSeq
}

// SourcesWarning returns the warning about a stream that may have lost its position in a source.
func SourcesWarning(name string) string {
	return "stream " + name + " has sources, and may copy their messages a second time; " +
		"check its messages before you start its consumers"
}
