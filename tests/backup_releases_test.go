//go:build unix

package tests

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
)

var makeBackup = flag.String("backup.make", "", "write a backup of the previous release's store to this new file")

// sampleBackups has a file of each format, with the store from which it was made. They never change.
var sampleBackups = map[string]string{"backup-format1.zip": "store-00fea13.zip"}

func TestBackupsOfEarlierReleases(t *testing.T) {
	natstest.Medium(t)
	for sample, store := range sampleBackups {
		_, facts := unpackStore(t, filepath.Join("testdata", store))
		checkRestoredStore(t, natstest.Must(os.ReadFile(filepath.Join("testdata", sample)))(t), facts)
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
		if *makeBackup != "" && file == storeFile {
			natstest.Check(t, atomicfile.Create(*makeBackup, saved.Bytes(), 0o644))
		}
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
