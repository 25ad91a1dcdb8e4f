package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/embedded"
)

// InitObject is the output of "server init": the paths of the files.
type InitObject struct {
	Server    string `json:"server"`
	Client    string `json:"client"`
	Authority string `json:"authority"`
}

func newInit(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "init DIR HOST:PORT,...",
		Short: "Create the passwords and the certificate authority of a server or a cluster",
		Long: `Write three files into DIR, for servers that clients reach at the given addresses. Run it
once, on any machine. It never overwrites a file.

Give server.json to each server, as --credentials. It has the passwords and the key of a
private certificate authority, so keep it from clients. Give clients client.json, as
--context or NATS_CONTEXT, with fabric-ca.pem in the same directory.`,
		Example: `  fabric-node server init secrets a:4222,b:4222,c:4222
  fabric-node server init secrets nats-1:4222   # one server that other hosts use`,
		Args: cli.Exactly(2, 2, "DIR HOST:PORT,..."),
		RunE: a.OneShot(func(_ context.Context, args []string) error {
			files, err := embedded.Init(args[0], strings.Split(args[1], ","))
			if err != nil {
				return err
			}
			if !a.Table() {
				return a.Object(InitObject(files))
			}

			_, err = fmt.Fprintf(a.Stdout, "%s    for each server, as --credentials; keep it from clients\n"+
				"%s    for each client, as --context or NATS_CONTEXT\n"+
				"%s  for each client, in the directory of client.json\n", files.Server, files.Client, files.Authority)
			return err
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
}
