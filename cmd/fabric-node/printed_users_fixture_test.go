//go:build unix

package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// printUser returns the user that permissions prints with these flags. Its password is p, and its
// PID is w unless the flags name another.
func printUser(t *testing.T, flags string) *server.User {
	t.Helper()
	entry := expect(t, exit.OK, strings.Fields("permissions -k shop -i w "+flags)...).out
	if strings.Contains(flags, "--scoped") { // fill in the template, as the server does for a JWT
		entry = "{user: w, password: p, permissions: " + strings.ReplaceAll(entry, "{{name()}}", "w") + "}"
	}
	entry = strings.ReplaceAll(entry, "$FABRIC_PASSWORD", "p")

	var o server.Options
	natstest.Check(t, o.ProcessConfigString("authorization { users: ["+entry+"] }"))
	return o.Users[0]
}

// A securedFabric is the fabric shop with one restricted user. A client that does not log in is
// unrestricted.
type securedFabric struct {
	t     *testing.T
	s     *natstest.Server
	pid   string       // of the restricted user
	admin *fabric.Node // unrestricted; it coordinates the member list
	js    jetstream.JetStream
}

func newSecuredFabric(t *testing.T, user *server.User) *securedFabric {
	s := natstest.Start(t, withRestrictedUser(user))
	return &securedFabric{t: t, s: s, pid: user.Username, admin: joinShop(t, s.URL(), "root"), js: ordersAt(t, s)}
}

func withRestrictedUser(user *server.User) func(*server.Options) {
	return func(o *server.Options) {
		o.NoAuthUser = "root"
		o.Users = []*server.User{{Username: "root", Password: "p"}, user}
	}
}

var quotedOrPlainWord = regexp.MustCompile(`'[^']*'|\S+`)

// command prepares a command line, which may have single quotes. Its variable DONE has workDone,
// so that a log line that repeats the command is not taken for its output.
func (f *securedFabric) command(line string) *proc {
	args := quotedOrPlainWord.FindAllString(line, -1)
	for i := range args {
		args[i] = strings.Trim(args[i], "'")
	}
	p := command(f.t, args...)
	p.Env = append(p.Env, "FABRIC_CLUSTER=shop", "FABRIC_SERVER="+f.s.URL(), "FABRIC_TTL=5s", "DONE="+workDone)
	return p
}

// startAsUser starts a command line as the restricted user. It states no role if role is zero.
func (f *securedFabric) startAsUser(role fabric.Role, line string) *proc {
	p := f.command(line)
	p.Env = append(p.Env, "FABRIC_ID="+f.pid, "FABRIC_ROLE="+role.String(), "NATS_USER="+f.pid, "NATS_PASSWORD=p")
	return p.start()
}

var violatedSubject = regexp.MustCompile(`Subject "([^"]+)"`)

// namesDenial reports whether text has a subject that the server has denied, or a pattern for it.
func (f *securedFabric) namesDenial(text string) bool {
	words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune("\"\\ \n;,=", r) })
	for _, match := range violatedSubject.FindAllStringSubmatch(strings.Join(f.s.Violations(), ""), -1) {
		covers := func(word string) bool {
			return strings.Contains(word, ".") && server.SubjectMatchesFilter(match[1], word)
		}
		if slices.ContainsFunc(words, covers) {
			return true
		}
	}
	return false
}

// offerUntil gives the task new work until ok returns true.
func (f *securedFabric) offerUntil(task userTask, what string, ok func() bool) {
	f.t.Helper()
	for began := time.Now(); !ok(); time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > patience {
			f.t.Fatalf("waited %v for %s", patience, what)
		}
		if task.offer != nil {
			task.offer(f)
		}
	}
}

// publishOrder stores an order with a new key.
func (f *securedFabric) publishOrder(data string) {
	natstest.Must(f.js.Publish(f.t.Context(), "orders."+nuid.Next()+".new", []byte(data+"\n")))(f.t)
}

// send sends a message, which may find no receiver.
func (f *securedFabric) send(m fabric.Message) {
	m.Data = []byte(workDone)
	f.admin.SendMsg(natstest.Within(f.t, time.Second), &m)
}

func (f *securedFabric) createMailbox(pid string) {
	expect(f.t, exit.OK, "mail", "create", pid, "-k", "shop", "-s", f.s.URL())
}

// crashMember returns when status lists pid as failed.
func (f *securedFabric) crashMember(pid string) {
	member := f.command("run --ttl 1s -i " + pid).start()
	member.prints("joined")
	member.kill()
	untilPrinted(f.t, "would remove", "member", "remove", pid, "--dry-run", "-k", "shop", "-s", f.s.URL())
}
