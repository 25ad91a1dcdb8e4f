package address

import (
	"net"
	"regexp"
	"strings"
)

// Hidden replaces a secret.
const Hidden = "***"

var (
	// schemePattern matches the scheme at the start of a URL.
	schemePattern = regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://`)
	// nonPortPattern matches a colon followed by something other than a port, as in user:password without a
	// host.
	nonPortPattern = regexp.MustCompile(`:([^0-9/:\],][^/,\s"]*|[0-9]+[^0-9/:,\s"][^/,\s"]*)`)
)

// Hide redacts a list of servers, leaving only schemes, hosts and ports. If an element may be part of a
// password, Hide redacts that element and its neighbours.
func Hide(list string) string {
	secret := strings.Contains(list, "@")
	var clear []string
	for one := range strings.SplitSeq(trim(list), ",") {
		one = trim(one)
		scheme, rest, ok := strings.Cut(one, "://")
		if secret && (!ok || checkServer(one) != nil) {
			return hideUsers(list)
		}
		if !ok {
			scheme, rest = "", one
		} else {
			scheme += "://"
		}
		if at := strings.LastIndexByte(rest, '@'); at >= 0 {
			scheme, rest = scheme+Hidden+"@", rest[at+1:]
		}
		if end := strings.IndexAny(rest, "/?#"); end >= 0 {
			rest = rest[:end]
		}
		host, isHost := hidePassword(rest)
		if !isHost && secret {
			return hideUsers(list)
		}
		clear = append(clear, scheme+host)
		if !isHost { // a comma may be part of the password
			break
		}
	}
	return strings.Join(clear, ",")
}

// hideUsers returns the first scheme of a list, and what follows its last '@'. It hides everything between.
func hideUsers(list string) string {
	scheme := schemePattern.FindString(list)
	if !strings.HasPrefix(list, scheme) {
		scheme = ""
	}
	return scheme + Hidden + list[strings.LastIndexByte(list, '@'):]
}

// hidePassword redacts whatever follows the colon if it is not a port, as in user:password without a host.
// isHost is false if it redacted something.
func hidePassword(host string) (shown string, isHost bool) {
	if net.ParseIP(host) != nil {
		return host, true
	}
	start := max(strings.IndexByte(host, ']'), 0)
	colon := strings.IndexByte(host[start:], ':')
	if colon < 0 || start+colon+1 == len(host) || isPort(host[start+colon+1:]) {
		return host, true
	}
	return host[:start+colon] + ":" + Hidden, false
}

// HideIn redacts the user information of every URL in a text, including malformed URLs and lists. If a URL
// is ambiguous, it redacts the host too, rather than reveal part of a password.
func HideIn(text string) string {
	starts := schemePattern.FindAllStringIndex(text, -1)
	if starts == nil {
		return text
	}
	var b strings.Builder
	b.WriteString(text[:starts[0][0]])
	for i, at := range starts {
		end := len(text)
		if i+1 < len(starts) {
			end = starts[i+1][0]
		}
		body := text[at[1]:end]
		if cut := strings.LastIndexByte(body, '@'); cut >= 0 {
			body = Hidden + body[cut:]
		} else {
			stop := len(body)
			if blank := strings.IndexAny(body, " \t\n\""); blank >= 0 {
				stop = blank
			}
			body = redactPort(body[:stop]) + body[stop:]
		}
		b.WriteString(text[at[0]:at[1]] + body)
	}
	return b.String()
}

// redactPort redacts whatever follows a colon if it is not a port. It allows for a colon that ends the URL,
// as in "nats://host:4222: connection refused".
func redactPort(s string) string {
	if strings.HasPrefix(s, "[") { // an IPv6 address
		if end := strings.IndexByte(s, ']'); end >= 0 {
			return s[:end+1] + redactPort(s[end+1:])
		}
	}
	return nonPortPattern.ReplaceAllString(s, ":"+Hidden)
}
