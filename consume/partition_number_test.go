package consume

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The audit accepts exactly the number that the server computes. If it cannot recompute that, it accepts every number.
func TestNumberingAgreesWithServer(t *testing.T) {
	const partitions = 13
	for _, tt := range []struct {
		source, destination string
		position            int
		recomputed          bool
	}{
		{"a.*.>", "a.{{partition(13,1)}}.{{wildcard(1)}}.>", 2, true},
		{"a.*.*.*", "$3.$2.{{ Partition( 13, 3, 1 ) }}.$1", 3, true},
		{"a.*.*.*", "{{partition(13)}}.$3.$2.$1", 1, true},
		{"a.*.>", "b.{{partition(13)}}.$1.>", 2, true},
		{">", "{{partition(13)}}.>", 1, true},
		{"a.*.*.*", "{{partition(13,1)}}.$1.{{split(2,-)}}.$3", 1, true},
		{"a.*.*.*", "{{partition(13,3)}}.$1.{{split(2,-)}}.$3", 1, false},
		{"a.*.*.*", "{{partition(13,1)}}.$2.$3", 1, false},
	} {
		transform := natstest.Must(server.NewSubjectTransform(tt.source, tt.destination))(t)
		numberings := numberingsOf(jetstream.StreamConfig{SubjectTransform: &jetstream.SubjectTransformConfig{Source: tt.source, Destination: tt.destination}}, tt.position)
		for i := range 20 {
			stored := transform.TransformSubject(fmt.Sprintf("a.customer%d.eu-west.kind%d", i, i%3))
			part := natstest.Must(strconv.Atoi(strings.Split(stored, ".")[tt.position-1]))(t)
			if hasWrongNumber(numberings, stored, part, partitions) {
				t.Errorf("%s: the server's number in %s counts as wrong", tt.destination, stored)
			}
			if got := hasWrongNumber(numberings, stored, (part+1)%partitions, partitions); got != tt.recomputed {
				t.Errorf("%s: another number for %s counts as wrong: %t, want %t", tt.destination, stored, got, tt.recomputed)
			}
		}
	}
}
