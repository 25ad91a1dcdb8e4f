package login

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestEachFieldIsSentOrNamed(t *testing.T) {
	home := isolateEnvironment(t)
	creds, jwt, seed := credsFile(t)
	expand := strings.NewReplacer(
		"$creds", filepath.ToSlash(write(t, filepath.Join(home, "me.creds"), creds)),
		"$nkey", filepath.ToSlash(write(t, filepath.Join(home, "me.nk"), seed)),
		"$jwt", jwt,
		"$seed", seed,
	).Replace

	for _, tt := range []struct {
		settings string // variables, fields of a context, and the Creds of the Source
		want     connectionSettings
		warning  string
	}{
		{"creds=$creds token=secret", connectionSettings{jwt: jwt, token: "secret"}, ""},
		{"nkey=$nkey token=secret", connectionSettings{nkey: true, token: "secret"}, ""},
		{"user_jwt=$jwt user_seed=$seed token=secret", connectionSettings{jwt: jwt, token: "secret"}, ""},
		{"user=u password=p token=secret", connectionSettings{user: "u", password: "p", token: "secret"}, ""},
		{"NATS_CREDS=$creds NATS_TOKEN=secret", connectionSettings{jwt: jwt, token: "secret"}, ""},
		{"NATS_CREDS=$creds NATS_USER=secret", connectionSettings{jwt: jwt, token: "secret"}, ""},
		{"Creds=$creds NATS_TOKEN=secret", connectionSettings{jwt: jwt, token: "secret"}, ""},
		{"Creds=$creds token=secret", connectionSettings{jwt: jwt, token: "secret"}, ""},
		{"creds=$creds NATS_TOKEN=secret", connectionSettings{token: "secret"}, ""},
		{"creds=$creds NATS_URL=nats://u:secret@a:1", connectionSettings{jwt: jwt}, ""},
		{"creds=$creds NATS_URL=nats://u:secret@a,b", connectionSettings{jwt: jwt}, ""},
		{"NATS_URL=nats://u:secret@a,u:secret@b", connectionSettings{}, ""},
		{"NATS_URL=a,b", connectionSettings{}, ""},

		{"NATS_URL=nats://u:secret@a,b,c", connectionSettings{}, "in each URL"},
		{"NATS_URL=nats://u:secret@1@a,b", connectionSettings{}, "in each URL"},
		{"url=nats://a,nats://secret@b", connectionSettings{}, "in each URL"},
		{"creds=$creds token=env://UNSET", connectionSettings{jwt: jwt}, "UNSET is not set"},
		{"creds=$creds nkey=$nkey", connectionSettings{jwt: jwt}, `: nkey" reason=`},
		{"creds=$creds password=secret", connectionSettings{jwt: jwt}, "no user is set"},
		{"NATS_USER=u NATS_PASSWORD=secret NATS_CREDS=$creds", connectionSettings{user: "u", password: "secret"}, "setting=NATS_CREDS"},
		{"NATS_NKEY=$nkey NATS_JWT=$jwt NATS_SEED=$seed", connectionSettings{nkey: true}, "setting=NATS_JWT"},
		{"NATS_USER=t NATS_TOKEN=secret", connectionSettings{token: "t"}, "setting=NATS_TOKEN"},
		{"NATS_TOKEN=t NATS_URL=nats://u:secret@a:1", connectionSettings{token: "t"}, "setting=NATS_TOKEN"},
		{"NATS_NKEY=$nkey NATS_URL=nats://secret@a:1", connectionSettings{nkey: true}, "setting=NATS_NKEY"},
		{"FABRIC_CONTROL_CREDS=$creds FABRIC_CONTROL_NKEY=$nkey", connectionSettings{}, "setting=FABRIC_CONTROL_NKEY"},
	} {
		t.Run(tt.settings, func(t *testing.T) {
			source := Source{Context: filepath.Join(home, "context.json")}
			fields := map[string]string{}
			for setting := range strings.FieldsSeq(tt.settings) {
				name, value, _ := strings.Cut(setting, "=")
				switch {
				case name == "Creds":
					source.Creds = expand(value)
				case name == strings.ToUpper(name):
					t.Setenv(name, expand(value))
				default:
					fields[name] = expand(value)
				}
			}
			write(t, source.Context, string(natstest.Must(json.Marshal(fields))(t)))

			var log bytes.Buffer
			cfg, err := source.Find(fabric.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			natstest.Check(t, err)

			got := settingsOf(t, cfg)
			got.url = ""
			if got != tt.want {
				t.Errorf("connects as %+v, want %+v", got, tt.want)
			}
			if tt.warning == "" && log.Len() > 0 {
				t.Errorf("logged %q, want nothing", &log)
			}
			if !strings.Contains(log.String(), tt.warning) {
				t.Errorf("logged %q, want a warning with %q", &log, tt.warning)
			}
			if strings.Contains(log.String(), "secret") {
				t.Errorf("logged %q, want no secret", &log)
			}
		})
	}
}
