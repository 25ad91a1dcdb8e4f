//go:build unix

package tests

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
)

// Each backup has the name of the store from which it was made, and never changes.
func TestBackupsOfEarlierReleases(t *testing.T) {
	natstest.Medium(t)
	files := natstest.Must(filepath.Glob(filepath.Join("testdata", "backup-*.zip")))(t)
	if !slices.Contains(files, backupFile) {
		t.Fatalf("the backups are %v, want %s among them", files, backupFile)
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			_, facts := unpackStore(t, strings.Replace(file, "backup-", "store-", 1))
			checkRestoredStore(t, natstest.Must(os.ReadFile(file))(t), facts)
		})
	}
}

func TestStoresOfEarlierReleasesBackedUp(t *testing.T) {
	natstest.Gate(t)
	eachStore(t, func(t *testing.T, file string) {
		dir, facts := unpackStore(t, file)
		var saved bytes.Buffer
		natstest.BubbleAt(t, facts.At.Add(time.Minute), dir, func(t *testing.T, s *natstest.Server) {
			src := backup.Source{Client: streamcopy.Client{Conn: s.Connect()}, Bucket: "fab_t_production", Release: "(devel)", Warn: t.Errorf}
			natstest.Must(src.Save(natstest.Within(t, nodetest.WaitTimeout), &saved))(t)
		})
		checkRestoredStore(t, saved.Bytes(), facts)
	})
}

// checkRestoredStore restores the backup of a release's store, and checks all that it holds.
func checkRestoredStore(t *testing.T, saved []byte, facts storeFacts) {
	natstest.BubbleAt(t, facts.At.Add(2*time.Minute), t.TempDir(), func(t *testing.T, s *natstest.Server) {
		ctx := natstest.Within(t, time.Hour)
		file := natstest.Must(backup.Open(ctx, bytes.NewReader(saved), int64(len(saved))))(t)
		for _, stream := range file.Streams {
			stream.Config.SetInt("max_age", 0) // the server would compare it with the real time
		}
		facts.Token = uint64(time.Now().UnixMicro())
		natstest.Check(t, backup.Restore(ctx, file, backup.Target{
			Client: streamcopy.Client{Conn: s.Connect()},
			Fabric: fabric.Config{Cluster: "t", NATS: s.Link().Options()},
			Warn:   t.Errorf,
			Note:   t.Logf,
		}))
		(&openedStore{t: t, s: s, facts: facts}).checkContents()
	})
}
