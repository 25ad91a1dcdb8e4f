// Package address parses lists of NATS servers from flags, environment variables and configuration files.
// It also redacts the passwords and tokens in such lists, and in texts that quote them.
package address

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
)

// urlForm describes a server URL in error messages. It contains neither '@' nor brackets, so that [HideIn]
// does not redact it.
const urlForm = "nats://host:4222 (or tls, ws, wss)"

// errUnescapedSecret does not say which character it is, because that is a part of the secret.
var errUnescapedSecret = errors.New("has a special character in its user name, password or token: " +
	"percent-encode it, as in %2F for a slash, or pass the credentials separately")

// Parse checks a list of servers and returns it in the form that nats.go takes. It accepts harmless
// mistakes: spaces, quotes around an element or the list, empty elements, and tcp:// for nats://. Its
// errors name the invalid element without revealing secrets.
func Parse(list string) (string, error) {
	list = trim(list)
	if list == "" {
		return "", nil
	}
	var servers []string
	elements := strings.Split(list, ",")
	for i, one := range elements {
		if one = trim(one); one == "" {
			continue
		}
		if rest, ok := strings.CutPrefix(one, "tcp://"); ok {
			one = "nats://" + rest
		}
		if err := checkServer(one); err != nil {
			switch {
			case strings.Count(one, "://") > 1 && strings.ContainsAny(one, "; \t\n"):
				err = errors.New("has several URLs: separate them by commas")
			case hasUnescapedSecret(one, elements[i+1:]):
				err = errUnescapedSecret
			}
			shown := one
			if strings.Contains(list, "@") { // a password with a comma in it looks like two elements
				shown = list
			}
			return "", fmt.Errorf("server %q %w", Hide(shown), err)
		}
		servers = append(servers, one)
	}
	if servers == nil {
		return "", fmt.Errorf("server list %q has no element of the form %s", list, urlForm)
	}
	if err := checkWebsocketMix(servers); err != nil {
		return "", err
	}
	return strings.Join(servers, ","), nil
}

// trim removes blanks, and quotes that a shell would have removed.
func trim(s string) string {
	s = strings.TrimSpace(s)
	for _, quote := range []string{`"`, "'"} {
		inner, first := strings.CutPrefix(s, quote)
		inner, last := strings.CutSuffix(inner, quote)
		if first && last && !strings.Contains(inner, quote) {
			return strings.TrimSpace(inner)
		}
	}
	return s
}

// checkServer says what is wrong with one server.
func checkServer(one string) error {
	scheme, rest, ok := strings.Cut(one, "://")
	if !ok {
		scheme, rest = "nats", one
	}
	if strings.Contains(rest, "::") && net.ParseIP(rest) != nil {
		return errors.New("is an IPv6 address, which stands in brackets: write nats://[::1]:4222")
	}
	u, err := url.Parse(scheme + "://" + rest)
	if err != nil || u.Hostname() == "" || u.Port() != "" && !isPort(u.Port()) || !isScheme(u.Scheme) {
		return errors.New("is not of the form " + urlForm)
	}

	// In user:12/34@host, the start of the password looks like a port. Only websockets have a path.
	end := strings.IndexAny(rest, "/?#")
	if end >= 0 && strings.Contains(rest[end:], "@") && !strings.HasPrefix(u.Scheme, "ws") {
		return errUnescapedSecret
	}
	return nil
}

// hasUnescapedSecret reports whether an invalid server would be valid without its credentials. If
// they contain a comma, they continue in the following elements of the list.
func hasUnescapedSecret(one string, following []string) bool {
	for _, next := range following {
		if strings.Contains(one, "@") || strings.Contains(next, "://") {
			break
		}
		one += "," + trim(next)
	}
	return strings.Contains(one, "@") && checkServer(hideUsers(one)) == nil
}

// checkWebsocketMix refuses a list that mixes websocket and other URLs, which nats.go would refuse on every
// dial.
func checkWebsocketMix(servers []string) error {
	web := 0
	for _, one := range servers {
		if strings.HasPrefix(one, "ws") && strings.Contains(one, "://") {
			web++
		}
	}
	if web > 0 && web < len(servers) {
		return errors.New("servers with ws:// or wss:// cannot be in one list with others")
	}
	return nil
}

func isScheme(s string) bool { return s == "nats" || s == "tls" || s == "ws" || s == "wss" }

func isPort(s string) bool {
	n, err := strconv.Atoi(s)
	return err == nil && n > 0 && n < 1<<16
}
