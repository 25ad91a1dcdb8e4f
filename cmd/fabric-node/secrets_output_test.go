package main

import (
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// canary stands for a secret of every kind.
const canary = "canary7xq"

// The program never shows a secret, in whatever way it got it. This holds for each command that fails, each
// kind of server and each output format.
func TestSecretsAreNotPrinted(t *testing.T) {
	natstest.Gate(t)
	locked := natsServer(t, &server.Options{JetStream: true, Username: "u", Password: "right"})

	// Each way has arguments and variables. ADDR is the server's address.
	ways := map[string]struct{ args, env []string }{
		"url":       {args: []string{"-s", "nats://u:" + canary + "@ADDR"}},
		"url token": {args: []string{"-s", "nats://" + canary + "@ADDR"}},
		"bad url":   {args: []string{"-s", "nats://u:" + canary + " @ADDR,nats://u:" + canary}},
		"context":   {args: []string{"--context", "prod"}},
		"server":    {env: []string{"FABRIC_SERVER=nats://u:" + canary + "@ADDR"}},
		"password":  {env: []string{"NATS_USER=u", "NATS_PASSWORD=" + canary}},
		"control":   {env: []string{"FABRIC_CONTROL_USER=u", "FABRIC_CONTROL_PASSWORD=" + canary}},
		"token":     {env: []string{"NATS_TOKEN=" + canary}},
		"seed":      {env: []string{"NATS_JWT=e30." + canary, "NATS_SEED=SU" + canary}},
		"creds":     {env: []string{"NATS_CREDS=" + tempFile(t, "creds", armoredSecret("NATS USER JWT", canary)+armoredSecret("USER NKEY SEED", canary))}},
		"nkey":      {env: []string{"NATS_NKEY=" + tempFile(t, "nkey", "SU"+canary)}},
		"proxy":     {env: []string{"NATS_SOCKS_PROXY=socks5://u:" + canary + "@127.0.0.1:1"}},
	}
	commands := [][]string{
		{"run"}, {"members"}, {"member", "watch"}, {"send", "a", "x"}, {"broadcast", "x"}, {"request", "a", "x"}, {"publish", "t", "x"}, {"anycast", "s", "x"}, {"gather", "x"}, {"election", "show", "e"},
		{"lead", "e", "--", "true"}, {"balance"}, {"doctor"}, {"doctor", "--nagios"},
	}
	for way, give := range ways {
		for name, addr := range map[string]string{"refused": "127.0.0.1:1", "locked": locked} {
			t.Run(way+" "+name, func(t *testing.T) {
				writeContext(t, "prod", `{"url":"nats://`+addr+`","user":"u","password":"`+canary+`"}`)
				t.Setenv("FABRIC_SERVER", addr)
				for _, v := range give.env {
					name, value, _ := strings.Cut(strings.ReplaceAll(v, "@ADDR", "@"+addr), "=")
					t.Setenv(name, value)
				}
				var given []string
				for _, arg := range give.args {
					given = append(given, strings.ReplaceAll(arg, "@ADDR", "@"+addr))
				}
				var wg sync.WaitGroup // most commands only wait for their timeout
				defer wg.Wait()
				for i, command := range commands {
					args := append([]string{command[0], "-v", "--timeout", "50ms"}, given...)
					if i%2 == 0 {
						args = append(args, "-o", "json")
					}
					wg.Go(func() {
						code, stdout, stderr := runCLI(t, append(args, command[1:]...)...)
						if code == exit.OK {
							t.Errorf("%v: exit code 0: the server is not locked", command)
						}
						if strings.Contains(stdout+stderr, canary) {
							t.Errorf("%v: the secret is shown\nstdout %s\nstderr %s", command, stdout, stderr)
						}
					})
				}
			})
		}
	}
	t.Run("signing key", func(t *testing.T) {
		for _, text := range []string{canary, "SA" + canary, armoredSecret("ACCOUNT NKEY SEED", canary)} {
			code, stdout, stderr := runCLI(t, "permissions", "-i", "a", "--format", "creds", "--signing-key", tempFile(t, "secret", text))
			if code == exit.OK || strings.Contains(stdout+stderr, canary) {
				t.Errorf("exit code %d\nstdout %s\nstderr %s", code, stdout, stderr)
			}
		}
	})
}

// armoredSecret returns a secret as a file of credentials has it.
func armoredSecret(kind, secret string) string {
	return "-----BEGIN " + kind + "-----\n" + secret + "\n------END " + kind + "------\n"
}
