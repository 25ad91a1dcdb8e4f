package backup

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestGoodFileIsNeverLost(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		path := filepath.Join(t.TempDir(), "file")
		s.create(jetstream.StreamConfig{Name: "S"}, 1)
		natstest.Check(t, os.WriteFile(path, nil, 0o600))

		files := 1
		for _, night := range []struct {
			name    string
			before  func()
			extra   []string
			failure error
			keeps   bool
		}{
			{name: "an empty file"},
			{name: "a further stream", extra: []string{"S"}},
			{name: "a full disk", failure: errors.New("no space")},
			{name: "a stream left out", keeps: true},
			{name: "a recreated fabric", before: func() { s.loseAllBut(); s.createFabric() }, keeps: true},
			{name: "the night after that"},
			{name: "another kind of file", before: func() { os.WriteFile(path, []byte("text"), 0o600) }, keeps: true},
		} {
			time.Sleep(time.Millisecond) // the names of the kept files have the same second
			if night.before != nil {
				night.before()
			}
			old := natstest.Must(os.ReadFile(path))(t)
			_, err := WriteFile(path, s.warn, func(w io.Writer) (*Manifest, error) {
				return natstest.Must(s.source(night.extra...).Save(s.ctx(), w))(t), night.failure
			})
			if !errors.Is(err, night.failure) {
				t.Fatalf("%s: got %v, want %v", night.name, err, night.failure)
			}
			open(t, natstest.Must(os.ReadFile(path))(t))

			if night.keeps {
				files++
				s.wantWarnings("kept as")
			}
			s.wantWarnings()
			all := natstest.Must(filepath.Glob(filepath.Join(filepath.Dir(path), "*")))(t)
			if len(all) != files {
				t.Errorf("%s: the files are %q, want %d", night.name, all, files)
			}
			survives := slices.ContainsFunc(all, func(name string) bool { return bytes.Equal(natstest.Must(os.ReadFile(name))(t), old) })
			if want := night.keeps || night.failure != nil; survives != want {
				t.Errorf("%s: the old file survives: %v, want %v", night.name, survives, want)
			}
		}
	})
}
