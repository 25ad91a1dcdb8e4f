//go:build unix

package login

import (
	"cmp"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func saveSystemPassword(t *testing.T, dir, password string) (path string) {
	t.Helper()
	path = filepath.Join(dir, "natsfabric", "127.0.0.1_4222.json")
	natstest.Check(t, os.MkdirAll(filepath.Dir(path), 0o700))
	natstest.Check(t, os.WriteFile(path, []byte(`{"user": "fabric", "password": "`+password+`"}`), 0o600))
	return path
}

func TestSystemLoginIsUsedOnlyWhereItIsSafe(t *testing.T) {
	const password = "env://PATH" // a reference, which must not be resolved
	for _, tt := range []struct {
		name, servers, want string
		change              func(t *testing.T, path string)
	}{
		{name: "the local server", want: password},
		{name: "another port", servers: "nats://127.0.0.1:4223"},
		{name: "also another host", servers: "nats://nats.example:4222," + nats.DefaultURL},
		{name: "a file that others can write", change: func(t *testing.T, path string) {
			natstest.Check(t, os.Chmod(path, 0o666))
		}},
		{name: "a file of another user", change: func(t *testing.T, path string) {
			if err := os.Chown(path, os.Getuid()+1, -1); err != nil {
				t.Skip("cannot give a file to another user: run as root")
			}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			path := saveSystemPassword(t, dir, password)
			if tt.change != nil {
				tt.change(t, path)
			}

			var o nats.Options
			natstest.Check(t, applySystemLogin(dir, cmp.Or(tt.servers, nats.DefaultURL), &o))
			got := ""
			if o.UserInfo != nil {
				_, got = o.UserInfo()
			}
			if got != tt.want {
				t.Errorf("the password is %q, want %q", got, tt.want)
			}
		})
	}
}

func TestSystemLoginIsReadAgainForAReconnect(t *testing.T) {
	dir := t.TempDir()
	saveSystemPassword(t, dir, "old")
	var o nats.Options
	natstest.Check(t, applySystemLogin(dir, nats.DefaultURL, &o))

	saveSystemPassword(t, dir, "new")
	if _, got := o.UserInfo(); got != "new" {
		t.Errorf("the password is %q, want the new one", got)
	}
}
