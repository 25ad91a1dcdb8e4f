package embedded

import (
	"errors"
	"fmt"
)

// Health returns nil if the server, its JetStream and all its stream replicas are working, and otherwise
// the reason. In a rolling restart, restart the next server only when this one is healthy.
func (s *Server) Health() error {
	r := s.current()
	if !r.srv.Running() {
		return ErrClosed
	}
	st := r.srv.Healthz(nil)
	if st.Status == "ok" {
		return nil
	}
	if st.Error == "" {
		return fmt.Errorf("embedded: the server is %s", st.Status)
	}
	return errors.New("embedded: " + st.Error)
}
