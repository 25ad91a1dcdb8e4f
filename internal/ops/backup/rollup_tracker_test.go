package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An archive that has ignored the rollups of its origin keeps its messages, also if it allows
// rollups by now. Only a rollup during the backup removes some.
func TestIgnoredRollupRemovesNothing(t *testing.T) {
	natstest.Medium(t)
	sources := []*jetstream.StreamSource{{Name: "ORIGIN"}}
	for _, tt := range []struct {
		name       string
		before     jetstream.StreamConfig
		sourcesNow []*jetstream.StreamSource
		rollup     string
	}{
		{name: "it still has its source", before: jetstream.StreamConfig{Sources: sources}, sourcesNow: sources, rollup: "sub"},
		{name: "it has dropped its source", before: jetstream.StreamConfig{Sources: sources}, rollup: "all"},
		{name: "it was a mirror", before: jetstream.StreamConfig{Mirror: sources[0]}, rollup: "sub"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				s.create(jetstream.StreamConfig{Name: "ORIGIN", AllowRollup: true}, 0)
				config := tt.before
				config.Name = "ARCHIVE"
				natstest.Must(s.js.CreateStream(s.ctx(), config))(t)
				for _, data := range []string{"1", "2", "3"} {
					s.publish("ORIGIN.a", data, nats.Header{"Nats-Rollup": {tt.rollup}})
					time.Sleep(5 * time.Second)
				}
				natstest.UpdateStream(t, s.js, jetstream.StreamConfig{
					Name: "ARCHIVE", Subjects: []string{"ARCHIVE.>"}, Sources: tt.sourcesNow, AllowRollup: true,
				})
				s.publish("ARCHIVE.b", "old", nil)

				s.loseAndRestore(s.saveAround("ARCHIVE", 0, func() {
					s.publish("ARCHIVE.b", "new", nats.Header{"Nats-Rollup": {"sub"}})
				}))

				if got, want := s.dataOf("ARCHIVE"), []string{"1", "2", "3", "new"}; !slices.Equal(got, want) {
					t.Errorf("the archive is restored as %q, want %q", got, want)
				}
			})
		})
	}
}

// The newest message that an ignored rollup covers is replaced before the backup asks about it.
func TestIgnoredRollupIsProvedByAnyMessage(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "ORIGIN", AllowRollup: true}, 0)
		s.create(jetstream.StreamConfig{
			Name: "ARCHIVE", Subjects: []string{"ARCHIVE.>"}, Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}},
		}, 0)
		s.publish("ARCHIVE.a", "a", nil)
		s.publish("ARCHIVE.b", "b", nil)
		s.publish("ORIGIN.c", "c", nats.Header{"Nats-Rollup": {"all"}})
		time.Sleep(5 * time.Second)
		natstest.UpdateStream(t, s.js, jetstream.StreamConfig{Name: "ARCHIVE", Subjects: []string{"ARCHIVE.>"}, AllowRollup: true})

		var replaced bool
		src := s.source("ARCHIVE")
		src.Client = s.relayed(func(endpoint string, _ *nats.Msg) bool {
			if endpoint == "STREAM.MSG.GET.ARCHIVE" && !replaced {
				replaced = true
				s.publish("ARCHIVE.b", "new", nats.Header{"Nats-Rollup": {"sub"}})
			}
			return false
		})
		s.loseAndRestore(s.save(src))

		if got, want := s.dataOf("ARCHIVE"), []string{"a", "c", "new"}; !slices.Equal(got, want) {
			t.Errorf("the archive is restored as %q, want %q", got, want)
		}
	})
}

// A replica that lags delivers a message which the leader's rollup removed before the backup.
func TestRollupThatAReplicaLackedCounts(t *testing.T) {
	natstest.Medium(t)
	for _, rollup := range []string{"sub", "all"} {
		withFabric(t, func(t *testing.T, s *site) {
			s.create(jetstream.StreamConfig{Name: "S", AllowRollup: true}, 0)
			s.publish("S.a", "old", nil)
			stale := s.messages("S", 0)
			s.publish("S.a", "new", nats.Header{"Nats-Rollup": {rollup}})

			const rollupSeq = 2
			stream := &Stream{Name: "S", Config: s.info("S").Config}
			tracker := newRollupTracker(stream, false, rollupSeq)
			for _, m := range slices.Concat(stale, s.messages("S", 0)) {
				tracker.noteCopied(m)
			}

			if got, err := tracker.firstEffective(s.ctx(), s.client, stream); err != nil || got == 0 || got > rollupSeq {
				t.Errorf("the rollups of kind %s count from %d, %v, want one that includes %d", rollup, got, err, rollupSeq)
			}
		})
	}
}
