package group

import (
	"context"
	"slices"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/status"
)

// awaitGroup waits until a process has joined the balance group. It does not create the fabric or the
// group.
func awaitGroup(ctx context.Context, a *cli.App) error {
	ep, err := a.Endpoint()
	if err == nil {
		err = a.Probe(ctx, a.Config(ep, false)) // the server may start later than this process
	}
	if err != nil {
		return err
	}
	return a.WithStatusConfig(ctx, true, func(cfg status.Config) error {
		cfg.Ask = 0
		told := false
		for f, err := range status.Watch(ctx, cfg) {
			switch {
			case ctx.Err() != nil:
				return nil
			case err != nil && (!told || cfg.Conn.IsClosed()):
				return err
			case err != nil:
				a.Note("cannot read the fabric, trying again: %v", err)
			case slices.ContainsFunc(f.Groups, func(g status.Group) bool { return g.Name == a.Opts.Group }):
				return nil
			case !told && f.Epoch == 0:
				a.Note("there is no fabric %s/%s yet: waiting until a process joins it; list the fabrics: %s", a.Opts.Cluster, a.Opts.Env, a.ListFabricsCommand())
				told = true
			case !told:
				a.Note("there is no group %s in %s/%s yet: waiting until a process joins it; list the fabrics and their groups: %s", a.Opts.Group, a.Opts.Cluster, a.Opts.Env, a.ListFabricsCommand())
				told = true
			}
		}
		return nil
	})
}
