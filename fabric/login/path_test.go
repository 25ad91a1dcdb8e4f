package login

import (
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// writeContext writes dir/client.json, whose password is in the file passwordFile.
func writeContext(t *testing.T, dir, user, passwordFile string) string {
	t.Helper()
	fields := map[string]string{"url": "nats://a:1", "user": user, "password": "file://" + passwordFile}
	return write(t, filepath.Join(dir, "client.json"), string(natstest.Must(json.Marshal(fields))(t)))
}

func TestFilesOfAContextInTwoDirectories(t *testing.T) {
	for _, tt := range []struct {
		file, in, want string
	}{
		// server init gives every authority this name, so the working directory may have another's.
		{"fabric-ca.pem", "beside working", "beside"},
		{"fabric-ca.pem", "working", "working"},
		{"app.creds", "beside working", "working"},
		{"app.creds", "beside", "beside"},
	} {
		t.Run(tt.file+" in "+tt.in, func(t *testing.T) {
			home := isolateEnvironment(t)
			for dir := range strings.FieldsSeq(tt.in) {
				write(t, filepath.Join(home, dir, tt.file), dir)
			}
			path := writeContext(t, filepath.Join(home, "beside"), "u", tt.file)
			natstest.Check(t, os.MkdirAll(filepath.Join(home, "working"), 0o700))
			t.Chdir(filepath.Join(home, "working"))

			cfg := natstest.Must(Context(path)(fabric.Config{}))(t)
			if got := settingsOf(t, cfg).password; got != tt.want {
				t.Errorf("got the file in %q, want that in %q", got, tt.want)
			}
		})
	}
}

func TestDirectoryNamesAreLiteral(t *testing.T) {
	for _, name := range []string{"prod$1", "prod$STAGE", "prod${STAGE}", "prod$$", "~prod", "prod eu", "prod%20", "prod#,;'é"} {
		t.Run(name, func(t *testing.T) {
			home := isolateEnvironment(t)
			t.Setenv("STAGE", "")
			t.Chdir(home)
			// Expanding the name leads to this context.
			writeContext(t, filepath.Join(home, "prod"), "other", "password")
			write(t, filepath.Join(home, "prod", "password"), "other")

			password := write(t, filepath.Join(home, name, "password"), "p")
			absolute := writeContext(t, filepath.Join(home, name), "u", password)
			for _, path := range []string{absolute, filepath.Join(name, "client.json"), "~/" + name + "/client.json"} {
				got := settingsOf(t, natstest.Must(Context(path)(fabric.Config{}))(t))
				if got.user != "u" || got.password != "p" {
					t.Errorf("%s: got %s with the password %s, want u with p", path, got.user, got.password)
				}
			}

			natstest.Check(t, os.Remove(absolute))
			if _, err := Context(absolute)(fabric.Config{}); err == nil || !strings.Contains(err.Error(), absolute) {
				t.Errorf("without the file, got %v, want an error that names %s", err, absolute)
			}
		})
	}
}

// Files are read again for each connection, by which time a program may have changed its directory.
func TestFilesStayTheSameAfterChdir(t *testing.T) {
	home := isolateEnvironment(t)
	for _, dir := range []string{"first", "second"} {
		writeContext(t, filepath.Join(home, dir), dir, "password")
		write(t, filepath.Join(home, dir, "password"), dir)
	}
	t.Chdir(filepath.Join(home, "first"))
	cfg := natstest.Must(Context("client.json")(fabric.Config{}))(t)

	t.Chdir(filepath.Join(home, "second"))
	write(t, filepath.Join(home, "first", "password"), "renewed")
	if got := settingsOf(t, cfg); got.user != "first" || got.password != "renewed" {
		t.Errorf("got %s with the password %s, want first with renewed", got.user, got.password)
	}
}

// Many deploys start a program in a link to its release.
func TestParentOfALinkedWorkingDirectory(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows removes .. from a path without following links")
	}
	home := isolateEnvironment(t)
	writeContext(t, home, "beside the link", "password")
	write(t, filepath.Join(home, "password"), "p")
	writeContext(t, filepath.Join(home, "releases"), "beside the release", "password")
	write(t, filepath.Join(home, "releases", "password"), "p")
	natstest.Check(t, os.Mkdir(filepath.Join(home, "releases", "5"), 0o700))
	natstest.Check(t, os.Symlink(filepath.Join("releases", "5"), filepath.Join(home, "current")))
	t.Chdir(filepath.Join(home, "current"))

	cfg := natstest.Must(Context("../client.json")(fabric.Config{}))(t)
	if got, want := settingsOf(t, cfg).user, "beside the release"; got != want {
		t.Errorf("got the context %s, want that %s", got, want)
	}
}
