package login

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"
)

// systemCacheDir is the cache directory of fabric-server.service, in which that server saves its
// login. Only root can create it.
const systemCacheDir = "/var/cache/fabric"

// maxSavedLoginSize limits how much of a saved login is read. A real one has a few hundred bytes.
const maxSavedLoginSize = 64 << 10

// applySystemLogin applies the login that the owner of dir has saved for the servers in list, if
// this process may read it. That is how root logs in to the server of the systemd unit.
//
// The server's user has fewer privileges than the reader. So the user and the password are taken
// literally: as references, they could make root disclose a file or run a program.
func applySystemLogin(dir, list string, o *nats.Options) error {
	first, ok := readSystemLogins(dir, list)
	if !ok {
		return nil
	}

	o.UserInfo = func() (user, password string) {
		if current, ok := readSystemLogins(dir, list); ok { // a new store has a new password
			return current.User, current.Password
		}
		return first.User, first.Password
	}
	return settings{CA: reference{origin: "the login in " + dir + ": ca", text: first.CA}}.apply(o)
}

// readSystemLogins returns the login of the last server in list. Every server must have one, for
// the reason that savedLoginForAll gives.
func readSystemLogins(dir, list string) (saved savedContext, ok bool) {
	for server := range strings.SplitSeq(list, ",") {
		saved, ok = readSystemLogin(dir, server)
		if !ok {
			break
		}
	}
	return saved, ok
}

// readSystemLogin reads one server's login. The file must be private to the owner of dir. That is
// checked on the open file, so that a symbolic link cannot lead to somebody else's credentials.
func readSystemLogin(dir, server string) (saved savedContext, ok bool) {
	name := loopbackLoginFile(server)
	dirInfo, err := os.Stat(dir)
	if name == "" || err != nil {
		return saved, false
	}

	// Without O_NONBLOCK, opening a named pipe would wait for a writer.
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return saved, false
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return saved, false
	}
	private := info.Mode().IsRegular() && info.Mode().Perm()&0o077 == 0
	if !private || !sameOwner(info, dirInfo) {
		return saved, false
	}

	err = json.NewDecoder(io.LimitReader(f, maxSavedLoginSize)).Decode(&saved)
	return saved, err == nil
}
