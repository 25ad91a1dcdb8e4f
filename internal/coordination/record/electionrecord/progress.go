package electionrecord

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"
)

// A Progress holds the finished steps and the checkpoints of one run of a job, across all its attempts.
type Progress struct {
	Job   time.Time               `json:"job"` // when the first attempt of the run began
	Steps map[string]FinishedStep `json:"steps,omitempty"`
	// Notes holds the last checkpoint of each unfinished step. The checkpoint outside any step has the
	// empty name.
	Notes map[string]json.RawMessage `json:"notes,omitempty"`
	// Builds are the versions of the programs that have finished the steps.
	Builds []string `json:"builds,omitempty"`
}

// A FinishedStep is the result of a step.
type FinishedStep struct {
	Result json.RawMessage `json:"result"`
	// Build is only read. Records of 0.21.0 and earlier have it in place of Progress.Builds.
	Build string `json:"build,omitempty"`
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

// Clone returns a copy of p whose maps are not nil, and may be changed.
func (p Progress) Clone() Progress {
	clone := Progress{Job: p.Job, Steps: map[string]FinishedStep{}, Notes: map[string]json.RawMessage{}, Builds: p.Builds}
	maps.Copy(clone.Steps, p.Steps)
	maps.Copy(clone.Notes, p.Notes)
	return clone
}

// WithBuild returns p with the version build among its Builds, unless that is empty.
func (p Progress) WithBuild(build string) Progress {
	if build != "" && !slices.Contains(p.Builds, build) {
		p.Builds = append(slices.Clip(p.Builds), build)
	}
	return p
}

// BuildOf names the versions that may have finished step, for a message.
func (p Progress) BuildOf(step string) string {
	if build := p.Steps[step].Build; build != "" {
		return build
	}
	return strings.Join(p.Builds, " or ")
}
