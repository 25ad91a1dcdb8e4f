package process

import "context"

// runFake is [Run] for [cli.App].FakeCommand. The function's context ends where a process would get
// SIGTERM. Nothing takes the place of SIGKILL.
func runFake(ctx context.Context, command func(context.Context) int, spec Spec) Result {
	running, terminate := context.WithCancel(ctx)
	defer terminate()
	if spec.Shutdown != nil {
		defer context.AfterFunc(spec.Shutdown, terminate)()
	}
	if spec.OnStart != nil {
		spec.OnStart()
	}

	result := Result{Code: command(running)}
	if ctx.Err() != nil {
		result.Outcome, result.Cause = Stopped, context.Cause(ctx)
	}
	return result
}
