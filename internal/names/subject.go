package names

import "strings"

// Literal reports whether a message can be published to subject: it has no wildcards, no empty tokens and no
// white space.
func Literal(subject string) bool {
	for t := range strings.SplitSeq(subject, ".") {
		if t == "" || t == "*" || t == ">" || strings.ContainsAny(t, " \t\r\n") {
			return false
		}
	}
	return true
}

// Matches reports whether filter, which may have wildcards, matches a literal subject.
func Matches(subject, filter string) bool {
	for {
		want, filters, more := strings.Cut(filter, ".")
		if want == ">" {
			return true
		}
		token, tokens, rest := strings.Cut(subject, ".")
		if want != "*" && want != token || more != rest {
			return false
		}
		if !more {
			return true
		}
		filter, subject = filters, tokens
	}
}
