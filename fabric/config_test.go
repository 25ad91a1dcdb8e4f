package fabric

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func FuzzConfigIsNotPrinted(f *testing.F) {
	for _, s := range []string{"", "@", ",", "/", " ", ":", "%", "1,", "]", "\x00", "#", "?", "//", "a,b"} {
		f.Add(s, s)
		f.Add(s, "")
		f.Add("", s)
	}
	f.Fuzz(func(t *testing.T, before, after string) {
		if strings.Contains(before+after, "://") || strings.ContainsAny(after, "@") {
			t.Skip("nats.go, too, reads this input as a list of other servers")
		}
		for _, form := range []string{"nats://u:%s@h", "nats://a:1,nats://u:%s@h:4222", "nats://%s@h,tls://i:2"} {
			c := Config{Cluster: "c", URL: strings.Replace(form, "%s", before+"canary"+after, 1)}
			data := natstest.Must(json.Marshal(c))(t)
			var log strings.Builder
			slog.New(slog.NewTextHandler(&log, nil)).Info("", "cfg", c)
			_, checked := c.withDefaults()
			text := fmt.Sprintf("%v %+v %#v %s %q %s %s %v", c, c, c, c, c, data, log.String(), checked)
			if strings.Contains(text, "canary") {
				t.Errorf("%q is printed as %s", c.URL, text)
			}
		}
	})
}
