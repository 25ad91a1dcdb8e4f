package cli

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/nats/address"
)

// Target returns the fabric and the server of this invocation, whether flags, variables or defaults chose them.
func (a *App) Target() advice.Target {
	t := advice.Target{Cluster: a.Opts.Cluster, Env: a.Opts.Env, Context: a.advisedContext()}
	server := a.namedServer()
	if t.Context == "" {
		server = cmp.Or(server, os.Getenv("NATS_URL"), fabric.DefaultURL)
	}
	t.Server = WithoutCredentials(server)
	return t
}

// advisedContext returns the context of this invocation. A path becomes absolute, because an advised
// command may be run in another directory.
func (a *App) advisedContext() string {
	name := a.Opts.Context
	isPath := strings.ContainsAny(name, `/\`) || strings.HasSuffix(name, ".json") && !slices.Contains(login.Contexts(), name)
	if _, err := os.Stat(name); !isPath || err != nil { // a path with ~ or a variable stays as it is
		return name
	}
	if absolute, err := filepath.Abs(name); err == nil {
		return absolute
	}
	return name
}

// Command returns a command line to advise that acts on the same fabric as this invocation. See [advice.Target.Command].
func (a *App) Command(template string, args ...any) string {
	return a.Target().Command(template, args...)
}

// ListFabricsCommand returns the command that lists all fabrics on the server of this invocation.
func (a *App) ListFabricsCommand() string {
	t := a.Target()
	t.Cluster, t.Env = "", ""
	return t.Command("fabric list")
}

// CompleteAdvice adds the server of this invocation to the commands in a library's text, such as the fix of a problem.
// It also repeats --pid, because the user may have permissions for that PID only.
func (a *App) CompleteAdvice(text string) string {
	t := a.Target()
	if a.Opts.PidFlag {
		t.PID = a.Opts.PID
	}
	return t.Complete(text)
}

// namedServer returns the server from --server or FABRIC_SERVER. It returns "" if --context overrides the variable.
func (a *App) namedServer() string {
	if a.Opts.ContextFlag && !a.Opts.ServerFlag {
		return ""
	}
	return a.Opts.Server
}

// WithoutCredentials removes users, passwords and tokens from a list of server URLs.
func WithoutCredentials(servers string) string {
	return strings.ReplaceAll(address.Hide(servers), address.Hidden+"@", "")
}

// restoreCredentials returns the value of FABRIC_SERVER or NATS_URL if it names exactly these servers, and otherwise
// servers itself. Advised commands name the server without credentials, and must still work in the shell that has them
// in its URL.
func restoreCredentials(servers string, lookup func(string) (string, bool)) string {
	for _, name := range []string{"FABRIC_SERVER", "NATS_URL"} {
		if v, _ := lookup(name); v != "" && WithoutCredentials(v) == servers {
			return v
		}
	}
	return servers
}
