package embedded_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// notFormed waits for a cluster that cannot form, and returns nil if the error says so and fits accepts its
// text. A member counts as away if it does not answer within half a second. That is wrong if this process
// stood still, so there are three attempts.
func notFormed(t *testing.T, s *embedded.Server, wait time.Duration, fits func(text string) bool) (err error) {
	t.Helper()
	for range 3 {
		err = s.AwaitCluster(natstest.Within(t, wait))
		switch {
		case err == nil:
			return errors.New("it formed")
		case !errors.Is(err, embedded.ErrNotFormed) || !errors.Is(err, context.DeadlineExceeded):
			return fmt.Errorf("another error: %w", err)
		case fits(err.Error()):
			return nil
		}
	}
	return err
}

// TestFormation: two of three wait and say for whom; the third completes them, and
// after that two are enough.
func TestFormation(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := []*embedded.Server{start(t, cfgs[0]), start(t, cfgs[1])}
	err := notFormed(t, srvs[0], 2*time.Second, func(text string) bool {
		return strings.Contains(text, "members at "+cfgs[2].Listen) && !strings.Contains(text, cfgs[1].Listen)
	})
	if err != nil {
		t.Errorf("two of three: %v, want ErrNotFormed that names %s alone", err, cfgs[2].Listen)
	}
	srvs = append(srvs, start(t, cfgs[2]))
	for _, s := range srvs {
		awaitCluster(t, s)
	}
	kv := replicated(t, dial(t, urls(srvs)))
	put(t, kv, "three")
	shutdown(t, srvs[2])
	put(t, kv, "two")
}

// heard is a log that calls said when a server says for whom it waits.
type heard struct {
	bytes.Buffer
	said func()
}

func (h *heard) Write(record []byte) (int, error) {
	if bytes.Contains(record, []byte("waiting for the cluster")) {
		h.said()
	}
	return h.Buffer.Write(record)
}

// TestSaysForWhomItWaits reads the log of a member whose cluster does not form.
func TestSaysForWhomItWaits(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	ctx, cancel := context.WithTimeout(t.Context(), formation)
	defer cancel()
	out := heard{said: cancel} // slog's handlers write one record at a time
	cfgs[0].Logger = slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelWarn}))
	srv := start(t, cfgs[0])
	if err := srv.AwaitCluster(ctx); !errors.Is(err, embedded.ErrNotFormed) {
		t.Fatal(err)
	}
	shutdown(t, srv)
	if log := out.String(); !strings.Contains(log, "waiting for the cluster") || !strings.Contains(log, cfgs[1].Listen+", "+cfgs[2].Listen) {
		t.Errorf("the log says nothing of %s and %s:\n%s", cfgs[1].Listen, cfgs[2].Listen, log)
	}
}
