package electionrecord

import (
	"encoding/json"
	"time"
)

// A Progress holds the finished steps and the checkpoints of one run of a job, across all its attempts.
type Progress struct {
	Job   time.Time               `json:"job"` // when the first attempt of the run began
	Steps map[string]FinishedStep `json:"steps,omitempty"`
	// Notes holds the last checkpoint of each unfinished step. The checkpoint outside any step has the
	// empty name.
	Notes map[string]json.RawMessage `json:"notes,omitempty"`
}

// A FinishedStep is the result of a step, with the version of the program that produced it.
type FinishedStep struct {
	Result json.RawMessage `json:"result"`
	Build  string          `json:"build,omitempty"`
}

// ParseProgress parses the value [ProgressValue]. A nil value is an empty Progress.
func ParseProgress(value []byte) (p Progress, err error) {
	if value != nil {
		err = json.Unmarshal(value, &p)
	}
	return p, err
}

// Empty reports whether p has neither steps nor checkpoints.
func (p Progress) Empty() bool { return len(p.Steps) == 0 && len(p.Notes) == 0 }
