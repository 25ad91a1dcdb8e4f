package login

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
)

// SaveAuthority writes the PEM certificate of an authority beside the login of the server at addr,
// and returns its path for [Save]. Remove the file when the server stops.
func SaveAuthority(addr string, certificate []byte) (path string, err error) {
	file, err := loginFile(addr)
	if err != nil {
		return "", err
	}

	path = filepath.Join(loginDirs()[0], strings.TrimSuffix(file, ".json")+".pem")
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return "", err
	}
	if err := atomicfile.Replace(path, certificate, 0o600); err != nil {
		return "", err
	}
	return path, nil
}
