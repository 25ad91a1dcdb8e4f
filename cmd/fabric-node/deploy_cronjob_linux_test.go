package main

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A release changes the job's arguments in one cluster first. Pods have no earlier command that
// would show the change, so only the manifest's label keeps it from being taken for a second job.
func TestCronJobAllowsAStagedRelease(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	env := map[string]string{"FABRIC_SERVER": natstest.Start(t).URL()}
	for _, pod := range []deployment{
		{id: "invoices-east", env: env, program: []string{"true", "--verbose"}},
		{id: "invoices-west", env: env, program: []string{"true"}},
	} {
		if code := pod.command(t, cronJobManifest).start().code(); code != 0 {
			t.Errorf("%s exits with %d, want 0", pod.id, code)
		}
	}
}
