package embedded

import (
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// checkPermissionRules refuses the rules that nats-server 2.15.3 checks too loosely. There, a user
// that may subscribe to "orders.*" may also subscribe to "orders.>". The rules that come from an
// operator or an auth callout are not known at the start.
func checkPermissionRules(o *server.Options, version string) error {
	if version != "2.15.3" {
		return nil
	}

	var all []*server.Permissions
	for _, u := range o.Users {
		all = append(all, u.Permissions)
	}
	for _, u := range o.Nkeys {
		all = append(all, u.Permissions)
	}

	for _, p := range all {
		if subject, ok := findLooseRule(p); ok {
			return fmt.Errorf("%w: with nats-server %s, the permission to subscribe to %q also permits longer subjects; "+
				"add %q to that user's deny list, or with Go 1.27 run: go get github.com/nats-io/nats-server/v2@v2.15.4",
				ErrUnprotected, version, subject, subject+".>")
		}
	}
	return nil
}

// findLooseRule returns the subject of a rule that ends in "*", unless p also allows or denies all
// longer subjects. p may be nil.
func findLooseRule(p *server.Permissions) (subject string, ok bool) {
	if p == nil || p.Subscribe == nil {
		return "", false
	}

	rules := slices.Concat(p.Subscribe.Allow, p.Subscribe.Deny)
	for _, rule := range p.Subscribe.Allow {
		subject, _, _ := strings.Cut(rule, " ") // a queue group may follow
		if !strings.HasSuffix("."+subject, ".*") || isWholeFabricSubject(subject) {
			continue
		}
		if !slices.ContainsFunc(rules, func(other string) bool { return coversLonger(other, subject) }) {
			return subject, true
		}
	}
	return "", false
}

// coversLonger reports whether rule matches all subjects that continue one of those of subject.
func coversLonger(rule, subject string) bool {
	tokens, longer := strings.Split(rule, "."), strings.Split(subject+".>", ".")
	last := len(tokens) - 1
	if tokens[last] != ">" || len(tokens) > len(longer) {
		return false
	}
	return slices.EqualFunc(tokens[:last], longer[:last], func(a, b string) bool { return a == "*" || a == b })
}

// isWholeFabricSubject reports whether subject has all tokens of a kind of subject that the printed
// permissions end in "*". A fabric has no longer subjects of those kinds.
func isWholeFabricSubject(subject string) bool {
	const kindToken = 3 // after "fab", the cluster and the environment
	s := wire.NewSubjects("c", "e", "p")
	kinds := []string{s.PeerAll(), s.CastAll(), s.TopicAll("t"), s.ServiceAll("s"), s.SignalAll("k"), s.ChunkAll()}

	tokens := strings.Split(subject, ".")
	return slices.ContainsFunc(kinds, func(kind string) bool {
		want := strings.Split(kind, ".")
		return len(tokens) == len(want) && tokens[0] == want[0] && tokens[kindToken] == want[kindToken]
	})
}
