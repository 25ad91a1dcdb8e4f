package login

import (
	"cmp"
	"encoding/json"
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
)

// savedContext is the context that [Save] writes.
type savedContext struct {
	Description string `json:"description"`
	URL         string `json:"url"`
	User        string `json:"user,omitempty"`
	Password    string `json:"password,omitempty"`
	CA          string `json:"ca,omitempty"`
	Domain      string `json:"jetstream_domain,omitempty"`
}

// loginDirs returns the directories in which this user's logins may be. Save writes to the first one. The
// others are those of processes with another environment: cron, for example, sets other variables than a
// shell.
func loginDirs() (dirs []string) {
	if dir, err := os.UserCacheDir(); err == nil {
		dirs = append(dirs, dir)
	} else { // HOME is not set, as in some containers
		dirs = append(dirs, filepath.Join(os.TempDir(), "cache-"+strconv.Itoa(os.Getuid())))
	}
	if home, err := os.UserHomeDir(); err == nil {
		dirs = append(dirs, filepath.Join(home, ".cache"))
	}
	return dirs
}

// loginFile is the name of the file with the login of the server at addr.
func loginFile(addr string) (string, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", err
	}
	if host == "localhost" {
		host = "127.0.0.1"
	}
	return filepath.Join("natsfabric", strings.ReplaceAll(host, ":", "_")+"_"+port+".json"), nil
}

// Save writes a NATS context for the server at addr, and returns its path. The same user's other processes
// on this machine then find the server's credentials, because [Find], fabric-node and the nats command read
// the context. urls are the server's URLs, with user and password. domain is its JetStream domain, and ca
// is the file of the certificate authority that signed its certificate; both may be "". Remove the file
// when the server stops.
func Save(addr, urls, domain, ca string) (path string, err error) {
	l := savedContext{Description: "started by this user's " + filepath.Base(os.Args[0]), Domain: domain}
	var plain []string
	for one := range strings.SplitSeq(urls, ",") {
		u, err := url.Parse(one)
		if err != nil {
			return "", errors.New("the server's URL cannot be read")
		}
		l.User = u.User.Username()
		l.Password, _ = u.User.Password()
		u.User = nil
		plain = append(plain, u.String())
	}
	l.URL = strings.Join(plain, ",")
	if ca != "" {
		if l.CA, err = filepath.Abs(ca); err != nil {
			return "", err
		}
	}
	file, err := loginFile(addr)
	if err != nil {
		return "", err
	}
	path = filepath.Join(loginDirs()[0], file)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return "", err
	}
	text, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return "", err
	}
	if err := atomicfile.Replace(path, append(text, '\n'), 0o600); err != nil {
		return "", err
	}
	return path, nil
}

// savedLoginForAll returns the path of a saved login for the servers in list. Every server must have one,
// because otherwise another user's process could listen at an address in the list and learn the password.
func savedLoginForAll(list string) (path string) {
	for one := range strings.SplitSeq(list, ",") {
		own := savedLoginFor(one)
		if own == "" {
			return ""
		}
		path = cmp.Or(path, own)
	}
	return path
}

// loopbackLoginFile returns the name of the file with a server's login, or "". Only a loopback
// address without credentials can have one.
func loopbackLoginFile(server string) string {
	if !strings.Contains(server, "://") {
		server = "nats://" + server
	}
	u, err := url.Parse(server)
	if err != nil || u.User != nil {
		return ""
	}
	host, port := u.Hostname(), u.Port()
	if port == "" {
		port = strconv.Itoa(nats.DefaultPort)
	}
	if ip := net.ParseIP(host); host != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return ""
	}
	file, err := loginFile(net.JoinHostPort(host, port))
	if err != nil {
		return ""
	}
	return file
}

// savedLoginFor returns the path of the login that Save has written for a server, or "". A file
// that other users could have written or read is ignored.
func savedLoginFor(server string) string {
	file := loopbackLoginFile(server)
	if file == "" {
		return ""
	}
	for _, dir := range loginDirs() {
		path := filepath.Join(dir, file)
		if st, err := os.Lstat(path); err == nil && st.Mode().IsRegular() && (runtime.GOOS == "windows" || st.Mode().Perm()&0o077 == 0 && ownedByUser(st)) {
			return path
		}
	}
	return ""
}
