package embedded_test

import (
	"errors"
	"testing"

	"github.com/natsfabric/natsfabric/embedded"
)

func TestHealth(t *testing.T) {
	srv := start(t, embedded.Config{})
	if err := srv.Health(); err != nil {
		t.Errorf("a server that serves: %v", err)
	}
	shutdown(t, srv)
	if err := srv.Health(); !errors.Is(err, embedded.ErrClosed) {
		t.Errorf("one that has stopped: %v", err)
	}
}
