// Package screen writes for people: it keeps texts of others from acting on the terminal, and lays out tables that fit
// it.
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

// Text from other people is shown at a terminal only as text. A control code or a mark of direction in it is
// shown in JSON's notation, so that an object keeps its meaning. OneLine does that for a single value,
// including line breaks and tabs. A screen does it for everything that is written to a terminal, so that no
// command can forget it.

// ControlChars are the characters that a terminal acts on instead of showing them.
var ControlChars = []*unicode.RangeTable{unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp}

// OneLine returns s in one line, without characters that a terminal acts on.
func OneLine(s string) string { return Escape(s, "") }

// Escape escapes the characters that a terminal acts on, except those in kept.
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

// A Terminal writes to a terminal. It escapes everything that the terminal would act on.
type Terminal struct {
	w           io.Writer
	partialRune []byte // the first bytes of a character that the next Write completes
}

// On returns w itself, unless it is a terminal.
func On(w io.Writer) io.Writer {
	if IsTerminal(w) {
		return &Terminal{w: w}
	}
	return w
}

func (s *Terminal) Write(p []byte) (int, error) {
	text := append(s.partialRune, p...)
	whole := len(text)
	for i := max(0, whole-utf8.UTFMax+1); i < whole; i++ {
		if utf8.RuneStart(text[i]) && !utf8.FullRune(text[i:]) {
			whole = i
		}
	}
	s.partialRune = append([]byte(nil), text[whole:]...)
	if _, err := io.WriteString(s.w, Escape(string(text[:whole]), "\n\t")); err != nil {
		return 0, err
	}
	return len(p), nil
}

// MaxShown is how many bytes of one message a terminal shows at most.
const MaxShown = 4096

// Excerpt returns the beginning of a message, and says how much more there is.
func Excerpt(s string) string {
	if len(s) <= MaxShown {
		return s
	}
	end := MaxShown
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return fmt.Sprintf("%s… (%d bytes more; a pipe or a file gets all)", s[:end], len(s)-end)
}

// ErrorLines returns the lines of an error. Each error that errors.Join has joined gets one line, even if its
// text has line breaks.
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

// DefaultWidth is the width of a terminal that does not say how wide it is.
const DefaultWidth = 80

// Width returns how many columns the terminal w has, or 0 if w is no terminal: then there is no limit.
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

// OnDescriptor calls use with the descriptor of f, if f is a file. Unlike File.Fd, it leaves f such that
// reads and writes can be interrupted.
func OnDescriptor(f any, use func(fd int)) {
	file, ok := f.(*os.File)
	if !ok || file == nil {
		return
	}
	if conn, err := file.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) { use(int(fd)) }) // this fails only if the file is closed
	}
}
