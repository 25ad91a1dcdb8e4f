package server

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/base/advice"
)

const nameAStore = "add --store DIR to keep the data, or --temporary to delete it when the server stops"

// A storeChoice says where the servers of this process keep their data.
type storeChoice struct {
	dir       string // a directory, or embedded.Temporary
	isDefault bool   // dir is in the user's state directory
}

// chooseStore returns the store of a server whose Config has addr.
//
// Only the server at the default address has a default directory. With one for each port, a test
// that takes a free port would find the finished jobs of an earlier test. A server for other hosts
// often runs in a container, which would lose the directory.
func (f *Flags) chooseStore(addr string) (storeChoice, error) {
	_, port, _ := net.SplitHostPort(addr)
	servesServers := len(f.routes) > 0 || f.leafs != ""

	switch {
	case f.Store != "" && f.temporary:
		return storeChoice{}, exit.Usagef("--store keeps the data, and --temporary deletes it: choose one")
	case f.Store != "":
		return storeChoice{dir: f.Store}, nil
	case f.temporary, len(f.hub) > 0, port == "0" && !servesServers:
		return storeChoice{dir: embedded.Temporary}, nil
	case f.addrGiven, addr != DefaultAddr, servesServers:
		return storeChoice{}, exit.Usagef("this server has no default store: %s", nameAStore)
	}

	state, err := userStateDir()
	if err != nil {
		return storeChoice{}, exit.Usagef("there is no default store, because %w: %s", err, nameAStore)
	}
	name := "server"
	if f.nodes > 1 {
		name = "nodes-" + strconv.Itoa(f.nodes)
	}
	return storeChoice{dir: filepath.Join(state, "natsfabric", name), isDefault: true}, nil
}

// userStateDir follows the XDG Base Directory Specification, which ignores a relative path.
func userStateDir() (string, error) {
	if dir := os.Getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return dir, nil
	}
	home, err := os.UserHomeDir()
	return filepath.Join(home, ".local", "state"), err
}

// lastingDir returns the directory, or "" if the store is temporary.
func (c storeChoice) lastingDir() string {
	if c.dir == embedded.Temporary {
		return ""
	}
	return c.dir
}

// describe returns a clause that names the directory, or "" if the store is temporary. It begins
// with a space, because a port that is followed by punctuation is hidden like a password.
func (c storeChoice) describe() string {
	if c.lastingDir() == "" {
		return ""
	}
	return " (data in " + advice.Quote(c.dir) + ")"
}

// explain adds a hint to the error of a start, if the default store has caused it.
func (c storeChoice) explain(err error) error {
	switch {
	case c.isDefault && errors.Is(err, embedded.ErrStoreInUse):
		return withHint(err, "this user's server is running already, so use it; a second one needs another --addr, and --store or --temporary")
	case c.isDefault && errors.Is(err, embedded.ErrStore):
		return withHint(err, "the default store cannot be used: "+nameAStore)
	}
	return err
}
