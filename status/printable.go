package status

import (
	"strings"
	"unicode"

	"github.com/natsfabric/natsfabric/internal/base/errtext"
)

// printable puts text on one line, and replaces the characters that a terminal could interpret.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, errtext.OneLine(text))
}
