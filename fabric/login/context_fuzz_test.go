package login

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
)

// A context is refused as a bad configuration, or has no half of a pair of credentials.
func FuzzContextFile(f *testing.F) {
	f.Setenv("PATH", f.TempDir()) // so that a context cannot run nsc
	path := filepath.Join(f.TempDir(), "context.json")
	f.Add(`{"url":"nats://a:4222","user":"u","password":"p","tls_first":true,"jetstream_api_prefix":"$JS.hub.API"}`)
	f.Add(`{"cert":"c.pem","key":"k.pem","user_jwt":"j","user_seed":"s"}`)
	f.Add(`{"cert":"c.pem","nsc":"a/b","token":1}`)
	f.Add("\xff\xfe{\x00}\x00")
	f.Add("null")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := readContextFile(write(t, path, text))
		if err != nil {
			if !errors.Is(err, fabric.ErrConfig) {
				t.Errorf("%q is refused with %v, want ErrConfig", text, err)
			}
			return
		}
		if (s.Cert.text == "") != (s.Key.text == "") {
			t.Errorf("%q is accepted with only one of cert and key", text)
		}
		if s.Seed.text != "" && s.JWT.text == "" {
			t.Errorf("%q is accepted with a seed and no JWT", text)
		}
	})
}
