package advice

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"unicode"
	"unicode/utf8"
)

// plainWord matches a word that no POSIX shell expands or splits. zsh expands a leading "=".
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-][A-Za-z0-9_@%+=:,./-]*$`)

// plainWindowsWord is like plainWord for cmd.exe and PowerShell.
var plainWindowsWord = regexp.MustCompile(`^[A-Za-z0-9_+:./\\-][A-Za-z0-9_@+=:./\\~-]*$`)

// Quote returns s as one word for the shell of this system. The result is also safe to print on a
// terminal.
func Quote(s string) string {
	if runtime.GOOS == "windows" {
		return quoteWindows(s)
	}
	return quotePOSIX(s)
}

// quoteWindows uses double quotes, which cmd.exe and PowerShell both remove. They have no escape in
// common, so it uses those of PowerShell, which would otherwise run a part of the word. cmd.exe
// passes these escapes on as text.
func quoteWindows(s string) string {
	if plainWindowsWord.MatchString(s) {
		return s
	}

	var b strings.Builder
	for _, r := range s {
		switch {
		case r == '"':
			b.WriteString(`""`) // a single one would end the quoting in cmd.exe
		case strings.ContainsRune("$`“”„", r): // PowerShell also accepts typographic quotes
			b.WriteString("`" + string(r))
		case !unicode.IsPrint(r):
			fmt.Fprintf(&b, "`u{%x}", r)
		default:
			b.WriteRune(r)
		}
	}

	// Backslashes at the end are doubled, so that they do not escape the closing quote.
	backslashes := s[len(strings.TrimRight(s, `\`)):]
	return `"` + b.String() + backslashes + `"`
}

// quotePOSIX uses single quotes. If s has control characters or is not UTF-8, it uses the $'...'
// form with hexadecimal escapes.
func quotePOSIX(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	if utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var b strings.Builder
	for _, c := range []byte(s) {
		// The quote is escaped by its code, so that a shell without $'...' still sees one inert word.
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			fmt.Fprintf(&b, `\x%02x`, c)
		} else {
			b.WriteByte(c)
		}
	}
	return "$'" + b.String() + "'"
}
