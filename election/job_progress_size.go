package election

import (
	"encoding/json"
	"slices"

	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
)

const (
	// minTypicalSteps is how many steps must have finished before their results predict the next.
	// A few may be large lists, which the later steps work through.
	minTypicalSteps = 16
	// resultMargin is how much larger than the typical one a result is expected to be.
	resultMargin = 8
	// maxReservedResult limits the room that is kept for the result of a running step, because a
	// wrong prediction counts once for each of them.
	maxReservedResult = 64
)

// A sizedProgress is a job's progress, with what it takes to tell whether a further step fits.
// Nobody changes it.
type sizedProgress struct {
	electionrecord.Progress
	size          int // in bytes, at least that of its encoding
	typicalResult int // the median size of its results, or 0 if there are too few
}

// newSizedProgress measures p. build is the version of this program, which its steps will add.
func newSizedProgress(p electionrecord.Progress, build string) *sizedProgress {
	// An empty map and an unknown build are omitted, but the next change may add them.
	sized := &sizedProgress{Progress: p, size: len(`{"job":"2006-01-02T15:04:05.999999999-07:00","steps":{},"notes":{},"builds":[]}`)}
	for _, version := range p.WithBuild(build).Builds {
		sized.size += quotedSize(version) + len(",")
	}
	for name, note := range p.Notes {
		sized.size += noteSize(name, note)
	}

	results := make([]int, 0, len(p.Steps))
	for name, step := range p.Steps {
		sized.size += stepSize(name, len(step.Result))
		if step.Build != "" {
			sized.size += len(`,"build":`) + quotedSize(step.Build)
		}
		results = append(results, len(step.Result))
	}
	if len(results) >= minTypicalSteps {
		slices.Sort(results)
		sized.typicalResult = results[len(results)/2]
	}
	return sized
}

// stepSize returns how many bytes a finished step adds to the progress.
func stepSize(name string, resultSize int) int {
	return quotedSize(name) + len(`:{"result":},`) + resultSize
}

// noteSize returns how many bytes a checkpoint adds to the progress. note may be nil.
func noteSize(name string, note json.RawMessage) int {
	if note == nil {
		return 0
	}
	return quotedSize(name) + len(`:,`) + len(note)
}

func quotedSize(text string) int {
	quoted, _ := json.Marshal(text) // cannot fail for a string
	return len(quoted)
}
