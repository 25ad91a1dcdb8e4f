package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// troubleLease replaces the shipped lease, so that each trouble takes seconds. A cluster needs the shipped one.
const troubleLease, shippedLease = 4 * time.Second, 15 * time.Second

// A troubleFabric is a server with the fabric "shop", its processes, and the tools that an operator uses. The processes
// are started from the shipped files: web-1 from the unit of lead, web-2 and the dashboard from their manifests.
type troubleFabric struct {
	t            *testing.T
	s            *natstest.Server  // nil if there is a cluster
	cluster      *natstest.Cluster // nil if there is one server
	host         string            // the address of the first server
	proxy        *natstest.Proxy   // of web-1 to the server
	procs        map[string]*troubleProcess
	page         string    // the address of the page; empty while nothing serves it
	login        string    // a context with the admin's password
	otherServers string    // other servers that doctor is given, each behind a comma
	cache        string    // the operator's cache directory
	since        time.Time // when the trouble began
}

type troubleProcess struct {
	*proc
	http string // empty while it cannot answer
	at   string
}

func newTroubleFabric(t *testing.T, tr trouble) *troubleFabric {
	n := &troubleFabric{t: t, cache: t.TempDir(), procs: map[string]*troubleProcess{}, login: tempFile(t, "admin.json", `{"user":"u","password":"p"}`)}
	if tr.cluster {
		n.cluster = natstest.StartProcesses(t, 3)
		n.host = strings.TrimPrefix(n.cluster.URLs()[0], "nats://")
	} else {
		n.startServer(tr.setup)
	}
	n.proxy = natstest.NewProxy(t, n.host, 1)
	n.startPod("web-2")
	n.startLeader("web-1", map[string]string{"FABRIC_SERVER": "nats://" + n.proxy.Addr(), "NATS_USER": "w"})
	n.startPage()
	n.until("history", `web-1 leads billing`, n.history)
	return n
}

func (n *troubleFabric) startServer(setup func(*troubleFabric, *server.Options)) {
	o := server.Options{StoreDir: n.t.TempDir(), JetStreamMaxStore: 1 << 30}
	if setup != nil {
		setup(n, &o)
	}
	n.s = natstest.Start(n.t, func(to *server.Options) {
		to.StoreDir, to.JetStreamMaxStore = o.StoreDir, o.JetStreamMaxStore
		to.Users = []*server.User{{Username: "u", Password: "p"}, {Username: "w", Password: "p"}}
	})
	n.host = strings.TrimPrefix(n.s.URL(), "nats://")
}

// deployed prepares the process of a shipped file, on the machine or in the pod id. env has further settings of the operator.
func (n *troubleFabric) deployed(file, id, instance string, env map[string]string) *proc {
	d := deployment{id: id, instance: instance, program: []string{"sleep", "1000"}, env: map[string]string{
		"FABRIC_SERVER": "nats://" + n.host, "FABRIC_CLUSTER": "shop", "NATS_USER": "u", "NATS_PASSWORD": "p",
	}}
	if n.cluster != nil { // the test names only the server that stays
		d.env["FABRIC_IGNORE_DISCOVERED"] = "true"
	}
	if n.cluster == nil && file != cronUnit { // a job has a longer lease of its own
		d.env["FABRIC_TTL"] = troubleLease.String()
	}
	maps.Copy(d.env, env)
	return d.command(n.t, file)
}

// track starts a process, and returns the address of its page, if it has one.
func (n *troubleFabric) track(name string, p *proc) (at string) {
	n.t.Helper()
	p.start()
	if slices.Contains(p.Args, "--http") {
		at = p.httpURL()
	}
	n.procs[name] = &troubleProcess{p, at, at}
	return at
}

// startPod starts a pod with two workers of the group crawl.
func (n *troubleFabric) startPod(name string) {
	awaitStatusCode(n.t, n.track(name, n.deployed(workerManifest, name, "", nil))+"/readyz", 200)
}

// startLeader starts a candidate for billing.
func (n *troubleFabric) startLeader(pid string, env map[string]string) {
	env["FABRIC_ID"] = pid
	n.track(pid, n.deployed(leadUnit, pid, "billing", env))
}

func (n *troubleFabric) startPage() {
	n.page = n.track("web", n.deployed(webManifest, "web", "", nil))
	awaitStatusCode(n.t, n.page+"/readyz", 200)
}

func (n *troubleFabric) url(user string) string { return "nats://" + user + ":p@" + n.host }

// args returns a command line of the admin.
func (n *troubleFabric) args(command string, rest ...string) []string {
	return append([]string{command, "-k", "shop", "-s", n.url("u")}, rest...)
}

func (n *troubleFabric) do(want int, verb string, rest ...string) {
	n.t.Helper()
	n.operatorCommand(n.args(verb, rest...)...).start().exits(want)
}

// operatorCommand returns a command in the operator's shell, which has the credentials that advice leaves out.
func (n *troubleFabric) operatorCommand(args ...string) *proc {
	p := command(n.t, args...)
	p.Env = append(p.Env, "NATS_USER=u", "NATS_PASSWORD=p", "FABRIC_TIMEOUT=1m", "XDG_CACHE_HOME="+n.cache)
	if n.cluster != nil {
		p.Env = append(p.Env, "FABRIC_IGNORE_DISCOVERED=true")
	}
	return p
}

// start starts a process for which nothing is shipped, and returns the address of its page.
func (n *troubleFabric) start(name, verb string, rest ...string) string {
	n.t.Helper()
	return n.track(name, command(n.t, append([]string{verb, "-k", "shop", "--http", "127.0.0.1:0", "--ttl", troubleLease.String()}, rest...)...))
}

// member starts the unit of a member, with further flags.
func (n *troubleFabric) member(pid, url string, rest ...string) string {
	n.t.Helper()
	p := n.deployed(memberUnit, pid, "", map[string]string{"FABRIC_SERVER": url})
	p.Args = append(p.Args, rest...)
	at := n.track(pid, p)
	awaitStatusCode(n.t, at+"/readyz", 200)
	return at
}

func (n *troubleFabric) signal(name string, sig syscall.Signal) {
	p := n.procs[name]
	if p.http = ""; sig == syscall.SIGCONT {
		p.http = p.at
	}
	p.Process.Signal(sig)
}

// end kills the processes, and stops the server.
func (n *troubleFabric) end() {
	for _, p := range n.procs {
		p.kill()
	}
	if n.s != nil {
		n.s.Stop()
	}
}

// startClockSkewProxy starts a proxy that moves the times in the server's replies back by a year, and
// returns its address.
func (n *troubleFabric) startClockSkewProxy() string {

	host, year := n.host, time.Now().UTC().Year()
	return listener(n.t, func(client net.Conn) {
		defer client.Close()
		srv, err := net.Dial("tcp", host)
		if err != nil {
			return
		}
		go func() { io.Copy(srv, client); srv.Close() }()
		for lines := bufio.NewReader(srv); err == nil; {
			var line []byte
			line, err = lines.ReadBytes('\n')
			client.Write(bytes.ReplaceAll(line, fmt.Appendf(nil, `"%d-`, year), fmt.Appendf(nil, `"%d-`, year-1)))
		}
	})
}

// until waits until what a tool says matches a pattern.
func (n *troubleFabric) until(tool, pattern string, says func() string) {
	n.t.Helper()
	n.t.Log("asks", tool)
	until(n.t, pattern, says)
}

// problemLine returns the problems of a snapshot in JSON: causes are parted by " | ", and " > " is before a consequence.
func problemLine(data string) string {
	var f status.Fabric
	if err := json.Unmarshal([]byte(data), &f); err != nil {
		return "no JSON: " + data
	}
	var causes []string
	for p, below := range f.Causes() {
		for _, so := range below {
			p.Text += " > " + so.Text
		}
		causes = append(causes, p.Text)
	}
	return strings.Join(causes, " | ")
}

func (n *troubleFabric) status() string {
	code, out, errs := runCLI(n.t, n.args("status", "-o", "json")...)
	if strings.Contains(out+errs, "NATS has no quorum") {
		return natsWithoutQuorum
	}
	if code == 3 {
		return natsUnreachable
	}
	return problemLine(out)
}

// advisedCommand returns the first problem whose fix ends with a command, and the arguments of that command.
func (n *troubleFabric) advisedCommand() (status.Problem, []string) {
	for _, p := range n.problems() {
		if _, line, ok := strings.Cut(p.Fix, ": fabric-node "); ok {
			return p, strings.Fields(line)
		}
	}
	return status.Problem{}, nil
}

func (n *troubleFabric) problems() []status.Problem {
	var f status.Fabric
	_, out, errs := runCLI(n.t, n.args("status", "-o", "json")...)
	if err := json.Unmarshal([]byte(out), &f); err != nil {
		n.t.Fatalf("status: %v\n%s", err, errs)
	}
	return f.Problems
}

// followAdvice runs the advised commands one after the other, as printed, and waits until each has cleared its problem.
func (n *troubleFabric) followAdvice() {
	n.t.Helper()
	p, args := n.advisedCommand()
	if args == nil {
		n.t.Fatalf("no problem advises a command: %+v", n.problems())
	}
	for ; args != nil; p, args = n.advisedCommand() {
		n.t.Log("runs", args)
		if args[1] == "delete" || args[1] == "purge" { // these ask first
			args = append(args, "--yes")
		}
		n.operatorCommand(args...).start().exits(0)
		n.until("status, after the advice", "^cleared$", func() string {
			for _, q := range n.problems() {
				if q.Code == p.Code && q.PID == p.PID && q.Election == p.Election && q.Group == p.Group {
					return q.Text
				}
			}
			return "cleared"
		})
	}
}

// compareMembers says whether members and status name the same processes.
func (n *troubleFabric) compareMembers() string {
	var lists [2]struct{ Members []struct{ PID string } }
	for i, command := range []string{"members", "status"} {
		if _, out, errs := runCLI(n.t, n.args(command, "-o", "json")...); json.Unmarshal([]byte(out), &lists[i]) != nil {
			return errs
		}
	}
	if !slices.Equal(lists[0].Members, lists[1].Members) {
		return fmt.Sprint(lists)
	}
	return "the same"
}

func (n *troubleFabric) pageData() string {
	_, text := get(n.t, n.page+"/status.json")
	if strings.Contains(text, "NATS has no quorum") {
		return natsWithoutQuorum
	}
	if strings.Contains(text, "the connection to NATS was lost") {
		return natsUnreachable
	}
	return problemLine(text)
}
