package admin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
)

type restoreFlags struct {
	replicas int
	keep     []string
	check    bool
}

func newFabricRestore(a *cli.App) *cobra.Command {
	var f restoreFlags
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Create a fabric from a backup",
		Long: `Check FILE, and create the fabric and the streams in it, with fencing tokens above all
earlier ones. Stop the fabric's processes and the publishers of those streams first. The
command overwrites nothing: it refuses if the fabric exists, or a stream that --keep does
not name. Only a stream that has never held a message is replaced. The command ends by
waiting for the fabric's longest lease.

No process can join a half-restored fabric. If the command fails or is interrupted, run it
again. It gives up after 10m without progress, or a longer --timeout. Warnings appear even
with -q, such as that of messages which have passed their age limit since the backup.

It needs nats-server 2.15 or later, and an unrestricted user of the bucket's account.`,
		Example: `  fabric-node fabric restore --check /backup/shop.zip
  fabric-node fabric restore -k shop /backup/shop.zip
  fabric-node fabric restore -k shop --keep ORDERS --replicas 3 /backup/shop.zip`,
		Args: cli.Exactly(1, 1, "FILE"),
		RunE: a.UntilSignal(func(ctx context.Context, args []string) error {
			return explainBackupError(ctx, a, f.run(ctx, a, args[0]))
		}),
		Annotations: cli.RefusesTTL(cli.NoUndo),
	}
	cmd.Flags().IntVar(&f.replicas, "replicas", 0, "give each stream `N` replicas (default: as saved, or 1 on a standalone server)")
	cmd.Flags().StringArrayVar(&f.keep, "keep", nil, "leave the existing stream `NAME` as it is, and do not restore it; may be repeated")
	cmd.Flags().BoolVar(&f.check, "check", false, "only check the whole file and describe it; needs neither a server nor -k")
	return cmd
}

func (f restoreFlags) run(ctx context.Context, a *cli.App, path string) error {
	if f.replicas < 0 || f.replicas > backup.MaxReplicas {
		return exit.Usagef("--replicas is %d: choose 1 to %d", f.replicas, backup.MaxReplicas)
	}
	in, size, err := openRegularFile(path)
	if err != nil {
		return err
	}
	defer in.Close()
	ctx, stopProgress := showProgress(ctx, a)
	defer stopProgress()

	file, err := backup.Open(ctx, in, size)
	if err != nil {
		return &exit.Error{Code: exit.Usage, Err: fmt.Errorf("%s: %w", path, err), Hint: "name another file that fabric backup has written, or copy this one again"}
	}
	if f.check {
		err = file.Check(f.keep)
	} else {
		err = f.restore(ctx, a, file)
	}
	if err != nil {
		return err
	}

	report := newBackupObject(&file.Manifest)
	for i, s := range file.Streams {
		row := &report.Streams[i]
		row.Expired = file.Expired(s)
		row.Kept = slices.Contains(f.keep, s.Name)
		if row.Expired > 0 && !row.Kept {
			a.NoteEvenIfQuiet("%d of %d messages of stream %s are past their age limit, so a restore drops them; unzip can still read them", row.Expired, row.Messages, s.Name)
		}
	}
	return report.print(a)
}

func (f restoreFlags) restore(ctx context.Context, a *cli.App, file *backup.File) error {
	ep, err := a.Endpoint()
	if err != nil {
		return err
	}
	to := backup.Target{
		Fabric:   a.Config(ep, true),
		Replicas: f.replicas,
		Keep:     f.keep,
		Timeout:  a.Opts.Timeout,
		Advice:   a.Target(),
		Warn:     a.NoteEvenIfQuiet,
		Note:     a.Note,
	}
	if err := to.CheckFile(file); err != nil {
		return err
	}

	return withStreamClient(ctx, a, func(c streamcopy.Client) error {
		to.Client = c
		return untilRefused(ctx, c.Conn, func(ctx context.Context) error { return backup.Restore(ctx, file, to) })
	})
}

// openRegularFile checks the kind of file first, because opening a named pipe would block.
func openRegularFile(path string) (file *os.File, size int64, err error) {
	if info, err := os.Stat(path); path == "-" || err == nil && !info.Mode().IsRegular() {
		return nil, 0, exit.Usagef("%q is not a regular file: a restore reads the backup twice, so save it as one", path)
	}
	file, err = os.Open(path)
	if err != nil {
		return nil, 0, exit.Usagef("%w: name a backup that this user can read", err)
	}
	info, err := file.Stat()
	if err != nil {
		return nil, 0, errors.Join(err, file.Close())
	}
	return file, info.Size(), nil
}
