package gauge

import (
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/status"
)

func TestOnlyJobsWithPeriodsAreCovered(t *testing.T) {
	isCovered := func(s Sample) bool { return s.Family == JobCovered }

	if samples := jobSamples(status.Job{Name: "backup"}); slices.ContainsFunc(samples, isCovered) {
		t.Errorf("a job without periods has the samples %v, want none of %s", samples, JobCovered.Name)
	}

	samples := jobSamples(status.Job{Name: "invoices", Covered: time.Unix(86400, 0)})
	if i := slices.IndexFunc(samples, isCovered); i < 0 || samples[i].Value != 86400 {
		t.Errorf("a job with periods has the samples %v, want 86400 for %s", samples, JobCovered.Name)
	}
}
