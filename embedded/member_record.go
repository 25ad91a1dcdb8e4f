package embedded

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
)

const memberRecordName = "member.json"

// A memberRecord says which member of which cluster a store belongs to. nats-server itself stores
// only hashes of the members' names, and not which of them is its own.
type memberRecord struct {
	Name   string   `json:"name"`
	Routes []string `json:"routes"` // HOST:PORT, sorted
}

// routeAddrs returns the routes as a memberRecord has them.
func routeAddrs(o *server.Options) []string {
	var addrs []string
	for _, route := range o.Routes {
		addrs = append(addrs, route.Host)
	}
	slices.Sort(addrs)
	return addrs
}

// readMemberRecord returns the record of the store in dir, or nil if it has none.
func readMemberRecord(dir string) (*memberRecord, error) {
	path := filepath.Join(dir, memberRecordName)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStore, err)
	}

	var record memberRecord
	if json.Unmarshal(text, &record) != nil || record.Name == "" {
		return nil, fmt.Errorf("%w: %s is damaged; delete that file, and start the server with the Name (--name) that it had", ErrStore, path)
	}
	return &record, nil
}

// updateMemberRecord makes the store's record match a server that has passed checkStore. It writes
// only a change, so that a server can restart on a full disk.
func updateMemberRecord(o *server.Options, old *memberRecord) error {
	path := filepath.Join(o.StoreDir, memberRecordName)
	if !isClusterMember(o) {
		if old == nil {
			return nil
		}
		return os.Remove(path) // the member's data has been deleted
	}

	record := memberRecord{Name: o.ServerName, Routes: routeAddrs(o)}
	if old != nil && old.Name == record.Name && slices.Equal(old.Routes, record.Routes) {
		return nil
	}
	text, err := json.MarshalIndent(record, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Replace(path, append(text, '\n'), 0o600)
}
