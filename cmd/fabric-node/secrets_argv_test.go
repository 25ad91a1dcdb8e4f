//go:build unix

package main

import (
	"bytes"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// commandLines returns the command lines of all processes on this machine that contain text.
func commandLines(t *testing.T, text string) (found []string) {
	t.Helper()
	for _, file := range must(filepath.Glob("/proc/[0-9]*/cmdline")) {
		if line, err := os.ReadFile(file); err == nil && bytes.Contains(line, []byte(text)) { // else it has ended
			found = append(found, strings.ReplaceAll(string(line), "\x00", " "))
		}
	}
	return found
}

// TestNoSecretOnCommandLines gives secrets to commands in every way but on the command line. No process may
// then have one on its command line, neither the command nor what it starts.
func TestNoSecretOnCommandLines(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	if _, err := os.Stat("/proc/self/cmdline"); err != nil {
		t.Skip("reads the command lines of processes in /proc: run on Linux")
	}
	secret := rand.Text()
	addr := natsServer(t, &server.Options{JetStream: true, Username: "u", Password: secret})
	home := contextHome(t, "prod", `{"url":"nats://`+addr+`","user":"u","password":"`+secret+`"}`)
	ways := map[string]struct{ env, args []string }{
		"url":      {[]string{"FABRIC_SERVER=nats://u:" + secret + "@" + addr}, nil},
		"password": {[]string{"NATS_USER=u", "NATS_PASSWORD=" + secret}, []string{"-s", addr}},
		"context":  {[]string{"XDG_CONFIG_HOME=" + home}, []string{"--context", "prod"}},
	}
	// Each command prints says when it runs, and when what it starts runs, too.
	commands := map[string]struct {
		args []string
		says string
	}{
		"run":     {[]string{"run", "--elect", "e"}, "joined"},
		"lead":    {[]string{"lead", "x", "--", "sh", "-c", "echo begun; sleep 60"}, "begun"},
		"balance": {[]string{"balance", "-p", "crawl", "-n", "2", "--", "sh", "-c", "echo begun; sleep 60"}, "begun"},
	}
	for way, given := range ways {
		for name, c := range commands {
			t.Run(way+" "+name, func(t *testing.T) {
				t.Parallel()
				p := command(t, slices.Concat(c.args[:1], given.args, c.args[1:])...)
				p.Env = append(append(p.Env, "FABRIC_CLUSTER="+way), given.env...)
				defer p.start().stop()
				until(t, c.says, func() string {
					said := p.log.String()
					if lines := commandLines(t, secret); len(lines) > 0 {
						t.Fatalf("the secret is on a command line: %q", lines)
					}
					return said
				})
			})
		}
	}
	t.Run("seen", func(t *testing.T) { // what is there is found
		cmd := exec.Command("sh", "-c", "read x", secret)
		in := natstest.Must(cmd.StdinPipe())(t)
		natstest.Check(t, cmd.Start())
		defer func() { in.Close(); cmd.Wait() }()
		if len(commandLines(t, secret)) == 0 {
			t.Error("a secret on a command line is not noticed")
		}
	})
}

// secretFlagName matches the names of flags that could take a secret. indirectFlagUsage matches the usage
// of a flag that takes the name of a file or variable instead, or a public key.
var (
	secretFlagName    = regexp.MustCompile(`pass|secret|token|seed|jwt|cred|nkey|key|auth|login`)
	indirectFlagUsage = regexp.MustCompile("`(file|variable)`|public `key`")
)

// TestFlagsTakeNoSecrets: flags take the names of files and variables that hold secrets, and never the
// secrets.
func TestFlagsTakeNoSecrets(t *testing.T) {
	seen := 0
	for _, cmd := range commandsBelow(newRoot(&cli.App{})) {
		cmd.InitDefaultHelpFlag() // also merges the global flags
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !secretFlagName.MatchString(f.Name) || f.Value.Type() == "bool" || f.Value.Type() == "int" || f.Value.Type() == "uint64" {
				return
			}
			if cmd.CommandPath() == "fabric-node consumer retry" && f.Name == "key" { // a token of a subject
				return
			}
			seen++
			if !indirectFlagUsage.MatchString(f.Usage) {
				t.Errorf("%s --%s: %q does not say that it takes a file, a variable or a public key", cmd.CommandPath(), f.Name, f.Usage)
			}
		})
	}
	if seen < 5 {
		t.Errorf("%d flags were looked at: some have other names now", seen)
	}
}
