package message

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/fabric"
)

// A failureGroup counts the messages that were not delivered for one reason.
type failureGroup struct {
	err   error
	count int
	to    []string // the receivers, without duplicates
}

// maxNamedReceivers is how many receivers a summary names.
const maxNamedReceivers = 3

// summarizeFailures joins the errors of a send of total messages into one line per reason, with a count.
func summarizeFailures(failed []error, total int) error {
	var groups []*failureGroup
	var others []error
	for _, err := range failed {
		for _, one := range splitJoined(err) {
			receiver, count, reason := parseFlushError(one)
			if reason == nil {
				others = append(others, one)
				continue
			}
			i := slices.IndexFunc(groups, func(f *failureGroup) bool { return f.err.Error() == reason.Error() })
			if i < 0 {
				i = len(groups)
				groups = append(groups, &failureGroup{err: reason})
			}
			f := groups[i]
			f.count += count
			if receiver != "" && !slices.Contains(f.to, receiver) {
				f.to = append(f.to, receiver)
			}
		}
	}
	if len(groups) == 1 && groups[0].count == 1 {
		return errors.Join(failed...)
	}
	for _, f := range groups {
		others = append(others, fmt.Errorf("%d of %s did not arrive%s: %w", f.count, screen.Plural(total, "message"), f.receiversText(), f.err))
	}
	return errors.Join(others...)
}

// parseFlushError takes apart an error of Flush, which either describes one message or counts several.
// reason is nil for any other error.
func parseFlushError(err error) (receiver string, count int, reason error) {
	if u, ok := errors.AsType[fabric.Undeliverable](err); ok {
		return string(u.To), 1, u.Err
	}
	if _, e := fmt.Sscanf(err.Error(), "%d more messages: ", &count); e == nil {
		return "", count, errors.Unwrap(err)
	}
	return "", 0, nil
}

// receiversText names the receivers that did not get the messages, if they are known.
func (f *failureGroup) receiversText() string {
	if len(f.to) == 0 {
		return ""
	}
	if n := len(f.to) - maxNamedReceivers; n > 0 {
		return fmt.Sprintf(" at %s and %d others", strings.Join(f.to[:maxNamedReceivers], ", "), n)
	}
	return " at " + strings.Join(f.to, ", ")
}

// splitJoined returns the errors that errors.Join has joined, or err alone.
func splitJoined(err error) (all []error) {
	list, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var text []string
	for _, one := range list.Unwrap() {
		text = append(text, one.Error())
		all = append(all, splitJoined(one)...)
	}
	if err.Error() != strings.Join(text, "\n") {
		return []error{err}
	}
	return all
}
