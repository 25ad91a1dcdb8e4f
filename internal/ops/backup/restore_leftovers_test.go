package backup

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestRestoreReplacesOnlyAnUnusedStream(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		const saved = 5
		s.create(jetstream.StreamConfig{Name: "S"}, saved)
		file := open(t, s.save(s.source("S")))

		for _, tt := range []struct {
			name         string
			firstSeq     uint64
			messages     int
			purged       bool
			want         error
			wantMessages uint64
		}{
			{name: "it is new", wantMessages: saved},
			{name: "it is new, and begins at a later sequence", firstSeq: 100, wantMessages: saved},
			{name: "it has a message", messages: 1, want: ErrExists, wantMessages: 1},
			{name: "it has had a message", messages: 1, purged: true, want: ErrExists},
			{name: "it has had one at a later sequence", firstSeq: 100, messages: 1, purged: true, want: ErrExists},
		} {
			s.loseAllBut()
			recreated := s.create(jetstream.StreamConfig{Name: "S", FirstSeq: tt.firstSeq}, tt.messages)
			if tt.purged {
				natstest.Check(t, recreated.Purge(s.ctx()))
			}

			if err := Restore(s.ctx(), file, s.target()); !errors.Is(err, tt.want) {
				t.Errorf("%s: Restore = %v, want %v", tt.name, err, tt.want)
			}
			if got := s.info("S").State.Messages; got != tt.wantMessages {
				t.Errorf("%s: the stream has %d messages, want %d", tt.name, got, tt.wantMessages)
			}
		}
	})
}

func TestRestoreWarnsOfTheConsumersOfAnUnusedStream(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "S"}, 1)
		file := open(t, s.save(s.source("S")))

		s.loseAllBut()
		recreated := s.create(jetstream.StreamConfig{Name: "S"}, 0)
		natstest.Must(recreated.CreateConsumer(s.ctx(), jetstream.ConsumerConfig{Durable: "audit"}))(t)

		natstest.Check(t, Restore(s.ctx(), file, s.target()))
		s.wantWarnings("stream S has never held a message")
	})
}
