package servercreds

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// An accepted file has all passwords. An error quotes nothing from the file, which is secret.
func FuzzRead(f *testing.F) {
	const secret = "S3CRET"
	path := filepath.Join(f.TempDir(), "server.json")
	f.Add(`{"user":"u","password":"S3CRET","system_password":"s","cluster_password":"c","ca":"x","ca_key":"S3CRET","hosts":[":"]}`)
	f.Add(`{"user":"u","password":S3CRET}`)
	f.Add("\xfe\xff\x00{")
	f.Add("")
	f.Fuzz(func(t *testing.T, text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		file, err := Read(path)
		if err == nil && slices.Contains([]string{file.User, file.Password, file.System, file.Cluster}, "") {
			t.Errorf("%q is accepted without a user or a password", text)
		}
		if err == nil && file.HasAuthority() {
			_, err = file.Issue(nil)
		}
		if err != nil && strings.Contains(err.Error(), secret) {
			t.Errorf("the error for %q shows the secret: %v", text, err)
		}
	})
}
