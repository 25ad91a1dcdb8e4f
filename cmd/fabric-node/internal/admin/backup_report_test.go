package admin

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
)

func TestHintsOfBackupErrors(t *testing.T) {
	for want, err := range map[string]error{
		"max_bytes": fmt.Errorf("%w: %w", backup.ErrUnfinished, &jetstream.APIError{ErrorCode: jsapi.NoStorage}),
		"leaf node": fmt.Errorf("stream S: %w", nats.ErrNoResponders),
	} {
		got, _ := errors.AsType[*exit.Error](explainBackupError(t.Context(), &cli.App{}, err))
		if !strings.Contains(got.Hint, want) {
			t.Errorf("%v has the hint %q, want one with %q", err, got.Hint, want)
		}
	}
}
