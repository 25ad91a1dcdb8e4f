package admin

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/status"
)

func newFabricList(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the fabrics of a server, with their groups and elections",
		Long: `List every fabric in the user's account, with the number of its members, its balance
groups and its elections. The user needs the permission to list streams
($JS.API.STREAM.NAMES), and to read each fabric.

STORED and RESERVED are the storage of one replica. JetStream reserves the size limit of a
stream even while it is empty, so delete the fabrics that are no longer used.`,
		Example: `  fabric-node fabric list
  fabric-node fabric list -o json | jq -r '.fabrics[] | select(.members == 0).cluster'`,
		Args: cli.Exactly(0, 0, ""),
		RunE: a.OneShot(func(ctx context.Context, _ []string) error {
			a.IgnoresFabric = true
			return a.WithStatusConfig(ctx, false, func(cfg status.Config) error { return listFabrics(ctx, a, cfg) })
		}),
	}
}

// A FabricsObject is the JSON output of fabric list.
type FabricsObject struct {
	Fabrics []fabricObject `json:"fabrics"`
}

type fabricObject struct {
	Cluster   string   `json:"cluster"`
	Env       string   `json:"env"`
	Members   int      `json:"members"`
	Groups    []string `json:"groups"`
	Elections []string `json:"elections"`
	Error     string   `json:"error,omitempty"` // why it could not be read
	// Storage is absent if it could not be read.
	Storage *storageObject `json:"storage,omitempty"`
}

func listFabrics(ctx context.Context, a *cli.App, cfg status.Config) error {
	limited, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	nc := cmp.Or(cfg.Control, cfg.Conn)
	var all []cli.FabricName
	err := untilRefused(limited, nc, func(ctx context.Context) (err error) {
		all, err = cli.FabricsOn(ctx, nc, cfg.Domain)
		return err
	})
	if err != nil {
		return fmt.Errorf("list the streams: %w", err)
	}
	o := FabricsObject{[]fabricObject{}}
	for _, s := range all {
		cfg.Cluster, cfg.Env = s.Cluster, s.Env
		one := fabricObject{Cluster: s.Cluster, Env: s.Env, Groups: []string{}, Elections: []string{}}
		f, err := a.ReadStatus(ctx, cfg)
		if err != nil {
			one.Error = err.Error()
		} else {
			one.Members = len(f.Members)
			for _, g := range f.Groups {
				one.Groups = append(one.Groups, g.Name)
			}
			for _, e := range f.Elections {
				one.Elections = append(one.Elections, e.Name)
			}
		}
		one.Storage, err = readStorage(ctx, a, cfg)
		if err != nil && one.Error == "" {
			a.Note("cannot read the storage of %s/%s: %v", s.Cluster, s.Env, err)
		}
		o.Fabrics = append(o.Fabrics, one)
	}
	if !a.Table() {
		return a.Object(o)
	}
	if len(all) == 0 {
		a.Note("this server has no fabric in this account")
		return nil
	}
	t := screen.NewTable("CLUSTER", "ENV", ">MEMBERS", ">STORED", ">RESERVED", "GROUPS", "ELECTIONS")
	for _, f := range o.Fabrics {
		stored, reserved := "?", "?"
		if f.Storage != nil {
			stored, reserved = mebibytes(f.Storage.StoredBytes), mebibytes(f.Storage.ReservedBytes)
		}
		if f.Error != "" {
			t.Add(f.Cluster, f.Env, "?", stored, reserved, f.Error)
			continue
		}
		t.Add(f.Cluster, f.Env, f.Members, stored, reserved, strings.Join(f.Groups, " "), strings.Join(f.Elections, " "))
	}
	return a.List(t)
}
