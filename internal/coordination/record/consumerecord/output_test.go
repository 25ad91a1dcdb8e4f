package consumerecord

import (
	"testing"
	"time"
)

func TestOutputCursorIsOutdated(t *testing.T) {
	ours, other := OutputClaim{Stream: "BILLS", Progress: "bills.a"}, OutputClaim{Stream: "BILLS", Progress: "bills.b"}
	inBucket := func(output OutputClaim, generation uint64) Cursor {
		return Cursor{Seq: 10, Output: output.Fingerprint(), OutputGeneration: generation}
	}
	inOutput := func(seq, generation uint64) OutputCursor {
		return OutputCursor{Seq: seq, OutputGeneration: generation, Fabric: "c/e"}
	}
	recreated := inBucket(other, 1)
	recreated.Created = time.Unix(1, 0)

	for _, tt := range []struct {
		name     string
		inBucket Cursor
		inOutput OutputCursor
		want     bool
	}{
		{"the output stream has lost its end", inBucket(ours, 2), inOutput(5, 2), false},
		{"the bucket was lost", Cursor{}, inOutput(5, 2), false},
		{"the bucket names no output", Cursor{Seq: 10}, inOutput(5, 0), false},
		{"the last owner had another output", inBucket(other, 0), inOutput(5, 0), true},
		{"the last owner had no output", inBucket(OutputClaim{}, 1), inOutput(5, 0), true},
		{"the group was reset under another output", inBucket(other, 1), inOutput(20, 0), true},
		{"an owner has returned, and only saved", inBucket(ours, 2), inOutput(5, 0), true},
		{"an owner has returned, and only committed", inBucket(other, 1), inOutput(20, 2), false},
		{"a cursor without a generation is behind", inBucket(other, 1), OutputCursor{Seq: 5}, true},
		{"a cursor without a generation is ahead", inBucket(ours, 2), OutputCursor{Seq: 20}, false},
		{"a cursor without a generation is of an earlier stream", recreated, OutputCursor{Seq: 20}, true},
	} {
		if got := tt.inOutput.IsOutdated(tt.inBucket, tt.inBucket.GenerationFor(ours)); got != tt.want {
			t.Errorf("%s: IsOutdated = %t, want %t", tt.name, got, tt.want)
		}
	}
}
