package screen

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

func TestOneLine(t *testing.T) {
	for in, want := range map[string]string{
		"plain, ünïcödé, 東京 👩‍💻": "plain, ünïcödé, 東京 👩‍💻",
		"a\tb\r\nc":              `a\tb\r\nc`,
		"\x1b[31m\x7f\u009b":     `\u001b[31m\u007f\u009b`,
		"\u202egnp.exe\u2066":    `\u202egnp.exe\u2066`,
		"a\u2028b\x00":           `a\u2028b\u0000`,
		"not UTF-8: \x9b":        "not UTF-8: \ufffd",
	} {
		if got := OneLine(in); got != want {
			t.Errorf("oneLine(%q) = %q, want %q", in, got, want)
		}
	}
}

// The output of a screen does not depend on how the text is divided among writes.
func FuzzScreen(f *testing.F) {
	f.Add([]byte("a\x1b[31m é\u202e東\n"), 3)
	f.Add([]byte("\xe6\x9d"), 1)
	f.Add([]byte("\x9b\xff\xc3"), 2)
	f.Fuzz(func(t *testing.T, data []byte, size int) {
		var whole, parts bytes.Buffer
		at := func(w *bytes.Buffer) *Terminal { return &Terminal{w: w} }
		if n, err := at(&whole).Write(data); n != len(data) || err != nil {
			t.Fatalf("Write(%q) = %d, %v", data, n, err)
		}
		s := at(&parts)
		for part := range slices.Chunk(data, max(1, size%8)) {
			s.Write(part)
		}
		if whole.String() != parts.String() {
			t.Errorf("%q in parts is %q, want %q", data, parts.String(), whole.String())
		}
		acts := func(r rune) bool { return r != '\n' && r != '\t' && unicode.In(r, ControlChars...) }
		if !utf8.Valid(whole.Bytes()) || strings.ContainsFunc(whole.String(), acts) {
			t.Errorf("%q is shown as %q", data, whole.String())
		}
	})
}

func TestExcerpt(t *testing.T) {
	if short := strings.Repeat("x", MaxShown); Excerpt(short) != short {
		t.Error("a short message is not shown whole")
	}
	got := Excerpt(strings.Repeat("é", 3<<20))
	if want := strings.Repeat("é", MaxShown/2) + fmt.Sprintf("… (%d more bytes; redirect the output to see all)", 6<<20-MaxShown); got != want {
		t.Errorf("a long message is shown as %d bytes that end with %q", len(got), got[max(0, len(got)-60):])
	}
}

// Joined errors have one line each. A line break inside the text of an error begins no new line.
func TestErrorLines(t *testing.T) {
	evil := errors.New("no\nerror: forged")
	for _, tt := range []struct {
		err  error
		want []string
	}{
		{evil, []string{`no\nerror: forged`}},
		{fmt.Errorf("ask x: %w", evil), []string{`ask x: no\nerror: forged`}},
		{errors.Join(evil, errors.New("b")), []string{`no\nerror: forged`, "b"}},
		{fmt.Errorf("leave: %w", errors.Join(errors.New("a"), fmt.Errorf("x: %w", evil))), []string{"leave: a", `x: no\nerror: forged`}},
		{fmt.Errorf("%w: %w", evil, errors.New("b")), []string{`no\nerror: forged: b`}},
		{&exit.Error{Code: exit.Failed, Err: errors.Join(evil, evil)}, []string{`no\nerror: forged`, `no\nerror: forged`}},
	} {
		if got := ErrorLines(tt.err); !slices.Equal(got, tt.want) {
			t.Errorf("errorLines(%q) = %q, want %q", tt.err, got, tt.want)
		}
	}
}
