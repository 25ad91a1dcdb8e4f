package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Each setting that names a secret's file gets the secret itself.
func TestSecretInPlaceOfItsFile(t *testing.T) {
	natstest.Gate(t)
	url := natstest.Start(t).URL()
	t.Setenv("FABRIC_SERVER", url)
	t.Setenv("NATS_URL", url)
	t.Chdir(t.TempDir())
	file := tempFile(t, "cert.pem", "x")
	refuses := func(t *testing.T, args ...string) {
		t.Helper()
		code, out, errs := runCLI(t, args...)
		if code == exit.OK || strings.Contains(out+errs, canary) {
			t.Errorf("%q: exit code %d: %s", args, code, out+errs)
		}
	}

	for _, secret := range []string{
		"SU" + canary + strings.Repeat("A", 47),
		armoredSecret("PRIVATE KEY", "MIG/"+canary),
		`{"password":"` + canary + `"}`,
		`{"password":"` + canary + `","url":"nats://a"}`,
	} {
		for _, prefix := range []string{"NATS_", "FABRIC_CONTROL_"} {
			for _, variables := range []map[string]string{
				{"CREDS": secret}, {"NKEY": secret}, {"CA": secret}, {"CERT": file, "KEY": secret}, {"CERT": secret, "KEY": file},
				{"TOKEN": "file://" + secret}, {"TOKEN": "env://" + secret},
			} {
				t.Run(prefix, func(t *testing.T) {
					for name, value := range variables {
						t.Setenv(prefix+name, value)
					}
					refuses(t, "status")
				})
			}
		}

		for _, fields := range []map[string]string{{"creds": secret}, {"nkey": secret}, {"cert": file, "key": secret}} {
			refuses(t, "status", "--context", tempFile(t, "context.json", string(natstest.Must(json.Marshal(fields))(t))))
		}
		refuses(t, "status", "--context", secret)
		refuses(t, "doctor", "--credentials", secret)
		refuses(t, "permissions", "-i", "a", "--format", "creds", "--signing-key", secret)
		refuses(t, "server", "remove", "a", "--credentials", secret)
		refuses(t, "server", "--addr", "127.0.0.1:0", "--tls-cert", file, "--tls-key", secret)
		if !strings.HasPrefix(secret, "SU") { // that is a valid name for a file that the server creates
			refuses(t, "server", "--addr", "127.0.0.1:0", "--credentials", secret)
		}
	}
}
