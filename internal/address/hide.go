package address

import (
	"net"
	"regexp"
	"strings"
)

// Hidden stands where a secret was.
const Hidden = "***"

var (
	// A run of text from one scheme to the next one, to a blank or to a quote.
	schemePattern = regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://`)
	// A colon that no port follows, as in user:password without a host.
	nonPortPattern = regexp.MustCompile(`:([^0-9/:\],][^/,\s"]*|[0-9]+[^0-9/:,\s"][^/,\s"]*)`)
)

// Hide shows a list of servers by their schemes, hosts and ports. If an element may be a piece of a
// password, Hide hides that element and others beside it.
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

// hidePassword hides what stands in the place of a port but is not a port, as in user:password without a
// host. isHost is false if it hid something.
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

// HideIn hides the user part of every URL in a text, in malformed URLs and lists of them, too. In doubt it
// hides a host as well, rather than show a piece of a password.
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

// redactPort hides what stands in the place of a port but is not a port. A text such as "nats://host:4222:
// connection refused" ends its URL with a colon.
func redactPort(s string) string {
	if strings.HasPrefix(s, "[") { // an IPv6 address
		if end := strings.IndexByte(s, ']'); end >= 0 {
			return s[:end+1] + redactPort(s[end+1:])
		}
	}
	return nonPortPattern.ReplaceAllString(s, ":"+Hidden)
}
