package embedded

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/natsfabric/natsfabric/internal/lockfile"
)

// Directories in which nats-server keeps its data, below the store directory.
const (
	jetstreamDir = "jetstream"
	// streamsDir has a directory for each stream of an account.
	streamsDir = "streams"
	// metaDir exists if and only if the server was a member of a cluster. It is below the directory of
	// the system account.
	metaDir = "_js_/_meta_"
)

// lockName is the lock file in a store directory. The server keeps its data in a
// subdirectory.
const lockName = "embedded.lock"

// store is a directory that no other server of this package uses.
type store struct {
	dir  string
	temp bool
	lock *os.File
}

// openStore creates and locks dir, or a private temporary directory if dir is empty.
func openStore(dir string) (*store, error) {
	st := &store{dir: dir, temp: dir == ""}
	if st.temp {
		tmp, err := os.MkdirTemp("", "natsfabric-")
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrStore, err)
		}
		st.dir = tmp
	} else if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStore, err)
	}
	f, err := lockfile.Open(filepath.Join(st.dir, lockName))
	if err != nil {
		kind := ErrStore
		if errors.Is(err, lockfile.ErrHeld) {
			kind = ErrStoreInUse
		}
		return nil, errors.Join(fmt.Errorf("%w: %w", kind, err), st.remove())
	}
	st.lock = f
	return st, nil
}

// close releases the directory, and removes a temporary one.
func (st *store) close() error {
	return errors.Join(st.lock.Close(), st.remove())
}

func (st *store) remove() error {
	if !st.temp {
		return nil
	}
	return os.RemoveAll(st.dir)
}

// checkMode refuses a store that the other kind of server has created. A cluster member deletes streams
// that the cluster does not know, which includes every stream that a standalone server has created. A
// standalone server on a member's store would also write to streams that the other members have changed in
// the meantime.
func (st *store) checkMode(clustered bool) error {
	streams, member, err := inspectStore(st.dir)
	if err != nil {
		return err
	}
	switch {
	case clustered && len(streams) > 0 && !member:
		return fmt.Errorf("%w: %s holds %d streams of a standalone server, which a member of a cluster would delete; "+
			"start the cluster on empty stores, and copy the streams with Migrate or fabric-node server migrate",
			ErrStoreMode, st.dir, len(streams))
	case !clustered && member:
		return fmt.Errorf("%w: %s is the store of a member of a cluster: start it with its routes", ErrStoreMode, st.dir)
	}
	return nil
}

// A storedStream is a stream that has a directory in a store.
type storedStream struct{ account, stream string }

// inspectStore returns the streams in a store, and whether a cluster member created the store.
func inspectStore(dir string) (streams []storedStream, member bool, err error) {
	root := filepath.Join(dir, jetstreamDir)
	accounts, err := listSubdirs(root)
	if err != nil {
		return nil, false, err
	}
	for _, account := range accounts {
		meta, err := listSubdirs(filepath.Join(root, account, filepath.FromSlash(metaDir)))
		if err != nil {
			return nil, false, err
		}
		member = member || meta != nil
		names, err := listSubdirs(filepath.Join(root, account, streamsDir))
		if err != nil {
			return nil, false, err
		}
		for _, name := range names {
			if !strings.HasPrefix(name, ".") { // the stream is being deleted
				streams = append(streams, storedStream{account, name})
			}
		}
	}
	return streams, member, nil
}

// listSubdirs returns the names in a directory, except those of regular files. It returns nil if the
// directory does not exist.
func listSubdirs(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStore, err)
	}
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		if !e.Type().IsRegular() {
			names = append(names, e.Name())
		}
	}
	return names, nil
}
