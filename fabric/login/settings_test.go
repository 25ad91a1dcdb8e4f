package login

import (
	"bytes"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSeedIsNeverSentAsJWT(t *testing.T) {
	home := isolateEnvironment(t)
	creds, jwt, seed := credsFile(t)
	withEmptyLine := strings.Replace(creds, jwt, jwt+"\n", 1)
	for _, tt := range []struct {
		name, variable, text string
		want                 string // "" for a warning instead
	}{
		{"an empty line after the JWT", "NATS_CREDS", withEmptyLine, jwt},
		{"the same with CRLF", "NATS_CREDS", strings.ReplaceAll(withEmptyLine, "\n", " \r\n"), jwt},
		{"a title between rules", "NATS_CREDS", "--------\n\nproduction\n\n--------\n\n" + creds, jwt},
		{"a wrapped JWT", "NATS_CREDS", strings.Replace(creds, jwt, jwt[:80]+"\n"+jwt[80:], 1), ""},
		{"no markers", "NATS_CREDS", jwt + "\n" + seed, ""},
		{"only a seed", "NATS_CREDS", seed, ""},
		{"a JWT", "NATS_JWT", jwt, jwt},
		{"a seed as the JWT", "NATS_JWT", seed, ""},
		{"credentials as the JWT", "NATS_JWT", creds, ""},
		{"the same on one line", "NATS_JWT", strings.ReplaceAll(creds, "\n", " "), ""},
		{"the same with escapes", "NATS_JWT", strings.ReplaceAll(creds, "\n", `\n`), ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := write(t, filepath.Join(home, "secret"), tt.text)
			t.Setenv(tt.variable, "file://"+filepath.ToSlash(path))
			if tt.variable == "NATS_JWT" {
				t.Setenv("NATS_SEED", seed)
			}
			var log bytes.Buffer
			cfg := natstest.Must(Find(fabric.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}))(t)

			if got := settingsOf(t, cfg).jwt; got != tt.want {
				t.Errorf("sends the JWT %q, want %q", got, tt.want)
			}
			if warned := log.Len() > 0; warned != (tt.want == "") {
				t.Errorf("logged %q, want a warning exactly if the JWT is withheld", &log)
			}

			write(t, path, seed)
			if got := settingsOf(t, cfg).jwt; got != "" {
				t.Errorf("after a rotation to a bare seed, sends the JWT %q, want none", got)
			}
			if strings.Count(log.String(), "setting="+tt.variable) != 1 {
				t.Errorf("logged %q, want one warning that names %s", &log, tt.variable)
			}
			if strings.Contains(log.String(), seed) {
				t.Errorf("logged %q, want no seed", &log)
			}
		})
	}
}
