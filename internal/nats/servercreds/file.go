// Package servercreds declares the credentials file that embedded servers share: their passwords,
// and optionally a private certificate authority.
package servercreds

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
	"github.com/natsfabric/natsfabric/internal/base/smallfile"
	"github.com/natsfabric/natsfabric/internal/base/textfile"
)

const (
	// SystemUser is the name of the user that has the password File.System.
	SystemUser = "system"
	clientUser = "fabric"
	// maxFileSize limits the size of the file, because the path may name the wrong file.
	maxFileSize = 64 << 10
	// maxNameLength tells the name of a new file from its content in base64, which is longer.
	maxNameLength = 160
)

// A File is the content of a credentials file. Printing it shows no secrets.
type File struct {
	User     string `json:"user"`
	Password string `json:"password"`
	System   string `json:"system_password"`
	Cluster  string `json:"cluster_password"`

	// CA has the certificates of the trusted authorities, and CAKey the key of the first, as PEM.
	CA    string `json:"ca,omitempty"`
	CAKey string `json:"ca_key,omitempty"`
	// Addrs has each HOST:PORT at which clients reach the servers.
	Addrs []string `json:"hosts,omitempty"`
}

func (File) String() string   { return "credentials" }
func (File) GoString() string { return "credentials" }

// New returns random passwords, without an authority.
func New() *File {
	return &File{User: clientUser, Password: rand.Text(), System: rand.Text(), Cluster: rand.Text()}
}

// ReadOrCreate reads the file at path, and creates it first with [New] if it does not exist. It
// reports whether this call has created the file.
func ReadOrCreate(path string) (f *File, created bool, err error) {
	f, err = Read(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return f, false, err
	}
	isContent := strings.Contains(path, `"password"`) || len(filepath.Base(path)) > maxNameLength
	if isContent && smallfile.LooksLikeContent(path) { // the new file's name would be the secret
		return nil, false, err
	}

	f = New()
	text, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return nil, false, err
	}
	err = atomicfile.Create(path, append(text, '\n'), 0o600)
	if errors.Is(err, fs.ErrExist) { // another server has created it meanwhile
		f, err = Read(path)
		return f, false, err
	}
	if err != nil {
		return nil, false, fmt.Errorf("%s does not exist, and cannot be created: %w; check the path, and that its volume is mounted",
			smallfile.SafeName(path), smallfile.HideName(err))
	}
	return f, true, nil
}

// WarnCreated logs that a file which the user has named was created. The path may have been
// mistyped. That is likely if the server's store has data, because an earlier start then had a file.
func WarnCreated(log *slog.Logger, path string, storeHasData bool) {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}

	const remedy = "stop the server, delete the new file, and correct the path or copy the right file there"
	if storeHasData {
		log.Warn("THE STORE ALREADY HAS DATA, but the credentials file did not exist and was created with new passwords and no certificate "+
			"authority, so existing clients and servers cannot log in; unless you meant to replace the passwords, "+remedy, "file", path)
		return
	}
	log.Warn("the credentials file did not exist, so it was created with new passwords and no certificate authority; "+
		"if you meant an existing file, "+remedy, "file", path)
}

// Read reads the file at path. It refuses a file that every user may access. Access by the file's
// group is allowed, because that is how Kubernetes gives a volume to a pod without root.
func Read(path string) (*File, error) {
	st, err := os.Stat(path)
	if err != nil {
		return nil, smallfile.HideName(err)
	}
	switch {
	case !st.Mode().IsRegular() || st.Size() > maxFileSize:
		return nil, fmt.Errorf("%s is not a file of credentials", path)
	case st.Mode().Perm()&0o007 != 0 && runtime.GOOS != "windows":
		return nil, fmt.Errorf("%s has mode %04o: others may read it; set 0600, or 0440 for a group", path, st.Mode().Perm())
	}
	text, err := textfile.Read(path)
	if err != nil {
		return nil, err
	}

	// The decoder's message is dropped, because it could quote part of a password.
	f := &File{}
	err = json.Unmarshal(text, f)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return nil, fmt.Errorf("%s is not valid JSON (line %d)", path, 1+bytes.Count(text[:syntax.Offset], []byte("\n")))
	}
	complete := f.User != "" && f.Password != "" && f.System != "" && f.Cluster != ""
	if err != nil || !complete || f.User == SystemUser {
		return nil, fmt.Errorf("%s lacks user, password, system_password or cluster_password; use the servers' file, not a client's", path)
	}
	return f, nil
}
