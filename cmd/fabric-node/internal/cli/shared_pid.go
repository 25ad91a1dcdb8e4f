package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// pidSuffixLen is the number of random characters that distinguish processes with the same FABRIC_ID.
const pidSuffixLen = 8

// errPIDBound explains why a process could not add a suffix to a PID that is in use.
var errPIDBound = errors.New("the permissions of this NATS user allow no other PID")

// pidStem returns the part of a PID with a suffix that comes from id. It is shortened so that the suffix fits.
func pidStem(id fabric.PID) string {
	return string(id[:min(len(id), names.MaxLen-pidSuffixLen-1)]) + "-"
}

// mayAddPIDSuffix reports whether this process may join under another PID if that of cfg is in use.
//
// FABRIC_ID is usually set for a whole host or pod, so several processes get it without anybody having chosen that. A suffix
// is harmless for a process that nobody addresses, and it is the only way to join for a process whose own wrapper has the
// PID. Any other process keeps its PID or fails, because messages, mailboxes and reserved indices belong to the PID.
func (a *App) mayAddPIDSuffix(cfg fabric.Config) bool {
	if a.Opts.PID == "" || a.Opts.PidFlag || cfg.Passive || cfg.Mailbox.On {
		return false
	}
	wrapper := os.Getenv("FABRIC_PID")
	inherited := wrapper == string(cfg.PID) || strings.HasPrefix(wrapper, pidStem(cfg.PID))
	return a.SharesPID || cfg.Guest || inherited
}

// joinWithSharedPID joins under the PID of cfg, or under that PID with a random suffix if another process has it.
func (a *App) joinWithSharedPID(ctx context.Context, cfg fabric.Config, serverWait time.Duration) (*fabric.Node, error) {
	node, err := a.joinAwaitingJetStream(inside.WithSharedPID(ctx), cfg, serverWait)
	if !errors.Is(err, fabric.ErrPIDInUse) {
		return node, err
	}
	suffixed := cfg
	suffixed.PID = fabric.PID(pidStem(cfg.PID) + wire.Random(pidSuffixLen))
	a.Log.Debug("another process has the PID of FABRIC_ID: adding a suffix", "pid", suffixed.PID)
	node, err = a.joinAwaitingJetStream(ctx, suffixed, serverWait)
	if !errors.Is(err, fabric.ErrPermission) {
		return node, err
	}
	// The permissions allow no other PID. An ordinary join still succeeds if the holder leaves before its next renewal.
	node, err = a.joinAwaitingJetStream(ctx, cfg, serverWait)
	if errors.Is(err, fabric.ErrPIDInUse) {
		return nil, fmt.Errorf("%w, and %w", err, errPIDBound)
	}
	return node, err
}

// RejoinFor returns the value of --rejoin that applies to node. That is 0, with a warning, if its
// PID has a random suffix. Package balance cannot tell such a PID from one that the user has chosen.
func (a *App) RejoinFor(node *fabric.Node, rejoin time.Duration) time.Duration {
	hasSuffix := a.Opts.PID != "" && string(node.PID()) != a.Opts.PID
	if rejoin == 0 || !hasSuffix {
		return rejoin
	}
	a.Log.Warn("ignoring --rejoin, because a PID with a random suffix does not return after a restart; choose a PID with --pid", "pid", node.PID())
	return 0
}
