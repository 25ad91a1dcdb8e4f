// Package screen formats text for terminals. It escapes control characters in untrusted text, and lays out
// tables and paragraphs to fit the terminal's width.
package screen

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/term"
)

// Untrusted text must not control the terminal. Control characters and bidirectional marks are therefore
// written as JSON escape sequences, which also keeps JSON output valid. OneLine does that for a single
// value, including its line breaks and tabs. A Terminal does it for all output, so that no command can
// forget to.

// ControlChars are the characters that a terminal interprets instead of showing.
var ControlChars = []*unicode.RangeTable{unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp}

// OneLine escapes all control characters in s, including line breaks.
func OneLine(s string) string { return Escape(s, "") }

// Escape escapes the control characters in s, except those in kept.
func Escape(s, kept string) string {
	acts := func(r rune) bool { return unicode.In(r, ControlChars...) && !strings.ContainsRune(kept, r) }
	if utf8.ValidString(s) && !strings.ContainsFunc(s, acts) {
		return s
	}
	var b strings.Builder
	for _, r := range s { // bytes that are not UTF-8 become U+FFFD
		switch {
		case !acts(r):
			b.WriteRune(r)
		case r == '\n':
			b.WriteString(`\n`)
		case r == '\r':
			b.WriteString(`\r`)
		case r == '\t':
			b.WriteString(`\t`)
		default:
			for _, unit := range utf16.AppendRune(nil, r) {
				fmt.Fprintf(&b, `\u%04x`, unit)
			}
		}
	}
	return b.String()
}

// A Terminal is a writer that escapes all control characters except line feeds and tabs.
type Terminal struct {
	w           io.Writer
	partialRune []byte // the first bytes of a character that the next Write completes
}

// On wraps w in a [Terminal] if w is a terminal, and returns w itself otherwise.
func On(w io.Writer) io.Writer {
	if IsTerminal(w) {
		return &Terminal{w: w}
	}
	return w
}

func (t *Terminal) Write(p []byte) (int, error) {
	text := append(t.partialRune, p...)
	whole := len(text)
	for i := max(0, whole-utf8.UTFMax+1); i < whole; i++ {
		if utf8.RuneStart(text[i]) && !utf8.FullRune(text[i:]) {
			whole = i
		}
	}
	t.partialRune = append([]byte(nil), text[whole:]...)
	if _, err := io.WriteString(t.w, Escape(string(text[:whole]), "\n\t")); err != nil {
		return 0, err
	}
	return len(p), nil
}

// MaxShown is how many bytes of one message a terminal shows at most.
const MaxShown = 4096

// Excerpt truncates s to MaxShown bytes, and says how many bytes it omitted.
func Excerpt(s string) string {
	if len(s) <= MaxShown {
		return s
	}
	end := MaxShown
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return fmt.Sprintf("%s… (%d more bytes; redirect the output to see all)", s[:end], len(s)-end)
}

// ErrorLines formats err as one line for each error that errors.Join combined. Line breaks within an error
// are escaped.
func ErrorLines(err error) []string {
	text := err.Error()
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var texts, lines []string
		for _, one := range joined.Unwrap() {
			texts = append(texts, one.Error())
			lines = append(lines, ErrorLines(one)...)
		}
		if text == strings.Join(texts, "\n") {
			return lines
		}
	}
	if inner := errors.Unwrap(err); inner != nil {
		if head, ok := strings.CutSuffix(text, inner.Error()); ok {
			lines := ErrorLines(inner)
			lines[0] = OneLine(head) + lines[0]
			return lines
		}
	}
	return []string{OneLine(text)}
}

// IsTerminal reports whether f is a terminal.
func IsTerminal(f any) bool {
	is := false
	OnDescriptor(f, func(fd int) { is = term.IsTerminal(fd) })
	return is
}

// DefaultWidth is the width that is assumed if a terminal does not report its size.
const DefaultWidth = 80

// Width returns the number of columns of the terminal w. It returns 0, which means no limit, if w is not a
// terminal.
func Width(w io.Writer) int {
	s, ok := w.(*Terminal)
	if !ok {
		return 0
	}
	columns := 0
	OnDescriptor(s.w, func(fd int) { columns, _, _ = term.GetSize(fd) })
	if columns <= 0 {
		return DefaultWidth
	}
	return columns
}

// OnDescriptor calls use with the descriptor of f, if f is a file. Unlike File.Fd, it does not switch f to
// blocking mode, so reads and writes can still be interrupted.
func OnDescriptor(f any, use func(fd int)) {
	file, ok := f.(*os.File)
	if !ok || file == nil {
		return
	}
	if conn, err := file.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) { use(int(fd)) }) // this fails only if the file is closed
	}
}
