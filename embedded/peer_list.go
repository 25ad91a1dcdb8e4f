package embedded

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
)

// This file reads a private format of nats-server, which TestPeerListFormat pins. A peer list has
// the size of the cluster and the number of peers, as little-endian uint32, and then each peer's ID.
const (
	peerListName       = "peers.idx"
	peerListHeaderSize = 8
	peerIDSize         = 8
)

// peerID returns the ID under which a server with this name takes part in Raft.
func peerID(name string) string {
	const alphabet = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	hash := sha256.Sum256([]byte(name))
	id := make([]byte, peerIDSize)
	for i := range id {
		id[i] = alphabet[int(hash[i])%len(alphabet)]
	}
	return string(id)
}

// readPeerList returns the IDs of the voters of the Raft group that is stored in dir.
func readPeerList(dir string) ([]string, error) {
	path := filepath.Join(dir, peerListName)
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if len(data) < peerListHeaderSize {
		return nil, fmt.Errorf("%s is truncated", path)
	}

	var ids []string
	rest := data[peerListHeaderSize:]
	for range binary.LittleEndian.Uint32(data[4:]) {
		if len(rest) < peerIDSize {
			return nil, fmt.Errorf("%s is truncated", path)
		}
		ids = append(ids, string(rest[:peerIDSize]))
		rest = rest[peerIDSize:]
	}
	return ids, nil
}
