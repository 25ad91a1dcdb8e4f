package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/base/atomicfile"
	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
)

func newExport(a *cli.App) *cobra.Command {
	var credentials string
	var routes []string
	cmd := &cobra.Command{
		Use:   "export FILE",
		Short: "Write a certificate for a server that cannot issue its own",
		Long: `Issue a certificate for this host from the authority in --credentials, and write it with its
key to FILE, which must not exist. You need it only for a server that does not read that
authority, as after a rollback. Give that server FILE as --tls-cert and --tls-key, and
fabric-ca.pem as --tls-ca.`,
		Example: `  fabric-node server export tls.pem --credentials server.json --routes a:6222,b:6222,c:6222`,
		Args:    cli.Exactly(1, 1, "FILE --credentials FILE [--routes HOST:PORT,...]"),
		RunE: a.OneShot(func(_ context.Context, args []string) error {
			if err := exportCertificate(args[0], credentials, routes); err != nil {
				return exit.Usagef("%w", err).See("fabric-node server export --help")
			}
			if !a.Table() {
				return a.Object(map[string]string{"certificate": args[0]})
			}
			_, err := fmt.Fprintf(a.Stdout, "%s has the certificate and its key; keep it from clients\n", args[0])
			return err
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
	cmd.Flags().StringVar(&credentials, "credentials", "", "the `file` server.json of server init")
	cmd.Flags().StringSliceVar(&routes, "routes", nil, "the cluster's routes, `HOST:PORT,...`, whose hosts the certificate must name too")
	return cmd
}

func exportCertificate(path, credentials string, routes []string) error {
	for _, route := range routes {
		if _, _, err := net.SplitHostPort(route); err != nil {
			return errors.New("--routes is not of the form HOST:PORT,HOST:PORT")
		}
	}
	if credentials == "" {
		return errors.New("--credentials is missing: the server.json of server init")
	}
	creds, err := servercreds.Read(credentials)
	if err != nil {
		return err
	}
	if !creds.HasAuthority() {
		return fmt.Errorf("%s has no certificate authority: name the server.json of server init", credentials)
	}

	issued, err := creds.Issue(routes)
	if err != nil {
		return fmt.Errorf("%s: %w", credentials, err)
	}
	err = atomicfile.Create(path, issued, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists: choose another file", path)
	}
	return err
}
