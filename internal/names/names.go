// Package names validates and escapes the names in a fabric. Every name that can become part of a subject
// or a bucket key (cluster, environment, PID, election, group) is checked here once, at the API boundary,
// so that no other package has to handle dots, wildcards or control bytes. NATS does not check for us:
// nats.go publishes to "a.*" without an error.
//
// PIDs, topics and services may contain dots, and the name of a cluster or an environment may
// contain underscores. These characters are separators in subjects and stream names, so [WritePID],
// [WriteName] and [WriteSpace] escape them. No other package does that.
package names

import (
	"fmt"
	"iter"
	"strings"
	"unicode/utf8"
)

// MaxLen is the longest legal name, in bytes.
const MaxLen = 64

// External is the PID of a sender outside the fabric: a plain NATS client that
// publishes to a member's subject. Nobody can join under it.
const External = "ext"

// An Error says which name was refused and why. The public packages alias it.
type Error struct {
	Field  string // what the name was for: "cluster", "pid", "election", ...
	Name   string // the name as given
	Reason string
}

// NewError returns an Error with a copy of name, whose memory the caller may reuse.
func NewError(field, name, reason string) *Error {
	return &Error{Field: field, Name: strings.Clone(name), Reason: reason}
}

func (e *Error) Error() string {
	return fmt.Sprintf("illegal %s %q: %s", e.Field, truncate(e.Name), e.Reason)
}

// The punctuation that is allowed in a name after its first byte, as error messages list it.
const (
	namePunctuation   = "'_' and '-'"
	dottedPunctuation = "'_', '-' and '.'"
)

// Check reports whether name may be used for field: a letter or digit, then up
// to 63 letters, digits, '_' or '-'. The name of a [Topic] or a [Service] may also have dots.
func Check(field, name string) error {
	if field == Topic || field == Service {
		return checkDotted(field, name)
	}
	return check(field, name, namePunctuation)
}

// The fields of [Check] whose names may have dots. Such names are in subjects, but in no stored key.
const (
	Topic   = "topic"
	Service = "service"
)

// CheckSpace is [Check] for cluster and environment names. These become parts of the names of streams,
// where each '_' takes two bytes.
func CheckSpace(field, name string) error {
	if err := Check(field, name); err != nil {
		return err
	}
	if n := len(escape(name)); n > maxEscapedLen {
		return NewError(field, name, fmt.Sprintf("it has too many underscores: each counts twice, and at most %d bytes are allowed", maxEscapedLen))
	}
	return nil
}

// maxEscapedLen limits an escaped cluster or environment name, in bytes. Two such names and the fabric's
// prefix and suffix must fit into the 255 bytes of a stream's name.
const maxEscapedLen = 120

func check(field, name, signs string) error {
	if name == "" {
		return NewError(field, name, "it is empty")
	}
	if len(name) > MaxLen {
		return NewError(field, name, fmt.Sprintf("it has %d bytes, at most %d are allowed", len(name), MaxLen))
	}
	for i := range len(name) {
		c := name[i]
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9':
		case (c == '_' || c == '-' || c == '.') && i > 0 && strings.IndexByte(signs, c) >= 0:
		default:
			r, _ := utf8.DecodeRuneInString(name[i:])
			return NewError(field, name, fmt.Sprintf("byte %d is %q; allowed are ASCII letters, digits and, after the first byte, %s", i+1, r, signs))
		}
	}
	return nil
}

// CheckPID is [Check] for PIDs, which may have dots as host names have. [External] is reserved.
func CheckPID(name string) error {
	if name == External {
		return NewError("pid", name, "it is reserved for senders outside the fabric")
	}
	return checkDotted("pid", name)
}

func checkDotted(field, name string) error {
	if err := check(field, name, dottedPunctuation); err != nil {
		return err
	}
	if strings.Contains(name, "..") || strings.HasSuffix(name, ".") {
		return NewError(field, name, "a dot must stand between two other characters")
	}
	return nil
}

// Dotted reports whether a PID has a dot.
func Dotted(pid string) bool { return strings.IndexByte(pid, '.') >= 0 }

// WritePID returns a PID as it is written in subjects, keys and names of consumers: with '=' instead of
// each dot. No legal name contains '='. WritePID does not change a PID without dots, nor "_" and "*", which
// are used in the place of a PID.
func WritePID(pid string) string {
	if !Dotted(pid) {
		return pid
	}
	return strings.ReplaceAll(pid, ".", "=")
}

// WriteName returns the name of a topic or service as one subject token, escaped as a PID is.
func WriteName(name string) string { return WritePID(name) }

// ReadName undoes [WriteName]. It is not ok if the result is no legal name of a topic or service.
func ReadName(token string) (name string, ok bool) {
	name = ShowPID(token)
	return name, !Dotted(token) && checkDotted("name", name) == nil
}

// ReadPID returns the PID that was written as s, or [External]. It is not ok if s is neither.
func ReadPID(s string) (pid string, ok bool) {
	if Dotted(s) {
		return "", false
	}
	if pid = ShowPID(s); pid != External && CheckPID(pid) != nil {
		return "", false
	}
	return pid, true
}

// ShowPID undoes [WritePID] for every PID in s, for display.
func ShowPID(s string) string {
	if strings.IndexByte(s, '=') < 0 {
		return s
	}
	return strings.ReplaceAll(s, "=", ".")
}

// WriteSpace returns the part of a stream's name that says which fabric the stream belongs to: the cluster
// and the environment with '_' between them. Each '_' in the two names is written as "__". Both names begin
// with a letter or a digit, so the results for two fabrics always differ.
func WriteSpace(cluster, env string) string { return escape(cluster) + "_" + escape(env) }

func escape(name string) string { return strings.ReplaceAll(name, "_", "__") }

// ReadSpace returns the cluster and the environment that [WriteSpace] wrote as s.
func ReadSpace(s string) (cluster, env string, ok bool) {
	for i := 0; i < len(s); i++ {
		n := len(s[i:]) - len(strings.TrimLeft(s[i:], "_")) // underscores from here on
		if n%2 == 1 {
			i += n - 1
			cluster, env = strings.ReplaceAll(s[:i], "__", "_"), strings.ReplaceAll(s[i+1:], "__", "_")
			ok = CheckSpace("cluster", cluster) == nil && CheckSpace("environment", env) == nil && WriteSpace(cluster, env) == s
			return cluster, env, ok
		}
		i += n
	}
	return "", "", false
}

// Order returns the function that compares the PIDs of a set. If all of them are integers in canonical
// decimal form, they are ordered by number (9 before 10), otherwise bytewise.
func Order(names iter.Seq[string]) func(a, b string) int { return OrderOf(Numbers(names)) }

// Numbers reports whether all names are non-negative integers.
func Numbers(names iter.Seq[string]) bool {
	for name := range names {
		if !IsNumber(name) {
			return false
		}
	}
	return true
}

// OrderOf is [Order] for callers that already know whether all names are numbers. They must check that
// again when names are added or removed.
func OrderOf(numbers bool) func(a, b string) int {
	if !numbers {
		return strings.Compare
	}
	return func(a, b string) int {
		if len(a) != len(b) {
			return len(a) - len(b)
		}
		return strings.Compare(a, b)
	}
}

// IsNumber reports whether s is a non-negative integer as strconv would print it.
// A legal name cannot begin with '-', so there are no negative ones.
func IsNumber(s string) bool {
	for i := range len(s) {
		if s[i] < '0' || s[i] > '9' {
			return false
		}
	}
	return s != "" && (s[0] != '0' || len(s) == 1)
}

func truncate(s string) string {
	if len(s) > MaxLen {
		return s[:MaxLen] + "..."
	}
	return s
}
