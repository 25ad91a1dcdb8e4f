package screen

import (
	"io"
	"os"
	"regexp"
	"strings"
)

// severityLabel matches the severity with which a line of status or doctor begins.
var severityLabel = regexp.MustCompile(`(?m)^(critical|warning|unknown)  ?`)

// ColorSeverities colours the word "critical", "warning" or "unknown" at the beginning of each line of s, which must
// already be escaped. It follows the conventions NO_COLOR and TERM=dumb.
func ColorSeverities(s string) string {
	if os.Getenv("NO_COLOR") != "" || os.Getenv("TERM") == "dumb" {
		return s
	}
	return severityLabel.ReplaceAllStringFunc(s, func(label string) string {
		word, style := strings.TrimRight(label, " "), "\x1b[33m"
		if word == "critical" {
			style = "\x1b[1;31m"
		}
		return style + word + "\x1b[m" + label[len(word):]
	})
}

// PrintWithSeverities writes s to w. If w is a [Terminal], it applies [ColorSeverities].
func PrintWithSeverities(w io.Writer, s string) error {
	if t, ok := w.(*Terminal); ok {
		w, s = t.w, ColorSeverities(Escape(s, "\n\t"))
	}
	_, err := io.WriteString(w, s)
	return err
}
