package natstest

import (
	"io/fs"
	"os"
	"path/filepath"
)

// RestartAsAfterCrash restarts the server without the indexes that a clean shutdown writes. It then rebuilds its
// streams from their message files, as it does after it was killed.
//
// The file of expiry times, thw.db, stays, because a running server writes it too. A record that
// the rebuild brings back is missing from that file, and so never expires.
func (s *Server) RestartAsAfterCrash() {
	s.t.Helper()
	s.Stop()
	Check(s.t, filepath.WalkDir(s.StoreDir(), func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == "index.db" {
			return os.Remove(path)
		}
		return err
	}))
	s.Start()
}
