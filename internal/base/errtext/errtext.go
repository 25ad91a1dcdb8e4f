// Package errtext prepares the text of a program's error for a table or a sentence.
package errtext

import "strings"

// OneLine joins the lines of text with semicolons, as for the result of errors.Join. It leaves out
// empty lines and indentation, and turns tabs into spaces. Other control characters remain, so the
// caller must still escape them.
func OneLine(text string) string {
	var joined strings.Builder
	separator := ""
	for line := range strings.FieldsFuncSeq(text, isLineBreak) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		joined.WriteString(separator)
		joined.WriteString(strings.ReplaceAll(line, "\t", " "))

		separator = "; "
		if strings.ContainsAny(line[len(line)-1:], ":;,") { // the line has its own separator
			separator = " "
		}
	}

	if joined.Len() == 0 {
		return text // an empty text would mean that there is no error
	}
	return joined.String()
}

func isLineBreak(r rune) bool { return strings.ContainsRune("\n\r\v\f\u0085\u2028\u2029", r) }
