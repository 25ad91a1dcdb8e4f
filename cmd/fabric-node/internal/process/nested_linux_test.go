package process

import "testing"

// The script stands for an inner wrapper. A real one passes SIGTERM on so soon that the kernel may
// merge it with a second one.
func TestInnerCommandGetsNoSIGTERM(t *testing.T) {
	need(t, "setsid", "bash")
	r := start(t, Spec{}, `
		setsid bash -c 'exec -a `+KeeperName+` bash -c "echo ready; sleep 1000; exit"' & keeper=$!
		setsid sh -c 'echo ready; exec sleep 1000' & inner=$!
		trap 'sleep 0.1; kill -9 -$keeper $inner; wait $inner; exit $?' TERM
		echo ready; wait`)
	for range 3 {
		r.line()
	}

	r.shutdown()
	if got := r.result().Code; got != 137 {
		t.Errorf("the inner command has exit code %d, want 137 from its own wrapper", got)
	}
}
