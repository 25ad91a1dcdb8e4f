package embedded

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/minio/highwayhash"
	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

// stagedSuffix marks the files of a new configuration, which nats-server 2.15.4 renames after it
// has written their checksum.
const stagedSuffix = ".new"

// A storedConfig is the configuration of a stream or a consumer in a store, which has its checksum
// in a second file. The format is private to nats-server; TestInterruptedConfigWrite pins it.
type storedConfig struct {
	dir  string
	name string // STREAM or STREAM/CONSUMER, which is also the key of the checksum
}

// config returns the stream's configuration in the store directory.
func (s storedStream) config(store string) storedConfig {
	return storedConfig{filepath.Join(store, jetstreamDir, s.account, streamsDir, s.stream), s.stream}
}

// consumers returns the configurations of the consumers of the stream c.
func (c storedConfig) consumers() (configs []storedConfig, err error) {
	names, err := listSubdirs(filepath.Join(c.dir, consumersDir))
	for _, name := range names {
		configs = append(configs, storedConfig{filepath.Join(c.dir, consumersDir, name), c.name + "/" + name})
	}
	return configs, err
}

func (c storedConfig) path() string    { return filepath.Join(c.dir, server.JetStreamMetaFile) }
func (c storedConfig) sumPath() string { return filepath.Join(c.dir, server.JetStreamMetaFileSum) }

// checksum returns what the checksum file must contain if the configuration file contains text.
func (c storedConfig) checksum(text []byte) []byte {
	key := sha256.Sum256([]byte(c.name))
	hash, _ := highwayhash.New64(key[:]) // fails only for a key of another length
	hash.Write(text)
	return hex.AppendEncode(nil, hash.Sum(nil))
}

// updateChecksum makes the checksum file match the configuration file.
func (c storedConfig) updateChecksum() error {
	text, err := os.ReadFile(c.path())
	if err != nil {
		return err
	}
	return atomicfile.Replace(c.sumPath(), c.checksum(text), 0o600)
}

// commitStaged renames the staged files. As in nats-server, the key of an encrypted configuration
// comes first, so that another crash cannot leave the new configuration with the old key.
func (c storedConfig) commitStaged() error {
	key := filepath.Join(c.dir, server.JetStreamMetaFileKey)
	if err := os.Rename(key+stagedSuffix, key); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.Rename(c.path()+stagedSuffix, c.path())
}

// reservedBytes returns the storage that the stream c reserves when it is not on hold. It returns 0
// if the stream has no size limit, or if its configuration is encrypted or damaged.
func (c storedConfig) reservedBytes() int64 {
	var config struct {
		MaxBytes int64             `json:"max_bytes"`
		Metadata map[string]string `json:"metadata"`
	}
	text, err := os.ReadFile(c.path())
	if err != nil || json.Unmarshal(text, &config) != nil {
		return 0
	}

	if bytes, held := streamhold.Parse(config.Metadata[streamhold.Key]); held {
		return bytes
	}
	return max(config.MaxBytes, 0)
}
