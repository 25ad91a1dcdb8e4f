package backup

import "errors"

var (
	// ErrFile means that a file is damaged, is no backup, or is not one that can be restored here.
	ErrFile = errors.New("cannot use this backup")
	// ErrOption means that a stream or a number of replicas cannot be chosen.
	ErrOption = errors.New("invalid choice")
	// ErrNoStream means that a stream which the caller has named does not exist.
	ErrNoStream = errors.New("no such stream")
	// ErrUnnamedStreams means that nobody has said whether some streams belong in a backup.
	ErrUnnamedStreams = errors.New("the backup is written, but without the account's other streams")
	// ErrClosed means that a bucket may be incomplete, and that no process has opened it yet.
	ErrClosed = errors.New("the bucket is closed, because it is new or has lost writes")
	// ErrOldServer means that the servers cannot restore a backup.
	ErrOldServer = errors.New("a restore needs nats-server 2.15 or later")
	// ErrExists means that a restore would overwrite data.
	ErrExists = errors.New("a restore overwrites nothing")
	// ErrUnfinished is wrapped by each error of a restore that may have changed something.
	ErrUnfinished = errors.New("the restore has not finished")

	errTooBusy = errors.New("it is rewritten faster than it can be read: run the backup closer to the servers")
)
