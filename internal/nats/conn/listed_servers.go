package conn

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
)

// listedServers maps the target of each URL that the program has given to its latest addresses. A
// target stands for itself until it has been resolved.
type listedServers map[string][]string

// SplitURLs splits a list of servers as nats.Connect does.
func SplitURLs(list string) (urls []string) {
	for url := range strings.SplitSeq(list, ",") {
		if url = strings.TrimSpace(url); url != "" {
			urls = append(urls, url)
		}
	}
	return urls
}

// listedURLs returns the URLs that the program has given.
func listedURLs(o *nats.Options) []string {
	if o.Url == "" {
		return o.Servers
	}
	return append([]string{o.Url}, o.Servers...)
}

// parseListedServers reads urls as nats.go does. It skips invalid ones, which nats.go reports.
func parseListedServers(urls []string) listedServers {
	listed := listedServers{}
	for _, raw := range urls {
		if !strings.Contains(raw, "://") {
			raw = "nats://" + raw
		}
		u, err := url.Parse(raw)
		if err != nil {
			continue
		}

		target := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort(u.Scheme)))
		listed[target] = []string{target}
	}
	return listed
}

func defaultPort(scheme string) string {
	switch scheme {
	case "ws":
		return "80"
	case "wss":
		return "443"
	}
	return strconv.Itoa(nats.DefaultPort)
}

func (l listedServers) hasAddress(address string) bool {
	for _, addresses := range l {
		if slices.Contains(addresses, address) {
			return true
		}
	}
	return false
}
