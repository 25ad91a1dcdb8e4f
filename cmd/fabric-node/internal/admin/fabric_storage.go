package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/status"
)

// A storageObject describes one replica of all streams of a fabric.
type storageObject struct {
	StoredBytes uint64 `json:"stored_bytes"`
	// ReservedBytes is the sum of the streams' size limits, which JetStream gives to no other stream.
	ReservedBytes uint64 `json:"reserved_bytes"`
}

// readStorage adds up the storage of the fabric that cfg names.
func readStorage(ctx context.Context, a *cli.App, cfg status.Config) (*storageObject, error) {
	nc := cmp.Or(cfg.Control, cfg.Conn)
	js, err := cli.JetStream(nc, cfg.Domain)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()

	total := new(storageObject)
	for _, name := range kv.Streams(kv.Name(cfg.Cluster, cfg.Env)) {
		var stream jetstream.Stream
		err := untilRefused(ctx, nc, func(ctx context.Context) (err error) {
			stream, err = js.Stream(ctx, name)
			return err
		})
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		info := stream.CachedInfo()
		total.StoredBytes += info.State.Bytes
		total.ReservedBytes += uint64(max(info.Config.MaxBytes, 0))
	}
	return total, nil
}

func mebibytes(bytes uint64) string { return fmt.Sprintf("%.1fMiB", float64(bytes)/(1<<20)) }
