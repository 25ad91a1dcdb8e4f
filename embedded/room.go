package embedded

import (
	"io/fs"
	"log/slog"
	"path/filepath"
)

// minDiskSpace is the room that a fabric needs to run without a limit of time. The files of its
// streams are larger than the messages in them: nats-server writes up to 8 MiB into a file before
// it removes deleted messages from it.
const minDiskSpace = 64 << 20

// capacity returns how many bytes streams may hold, so that they do not fill the disk. If the disk
// is full, a stream takes no writes until the server starts again. The capacity is half of the
// room, because files hold deleted messages for a while. The room includes the files that streams
// have already.
func capacity(dir string, log *slog.Logger) int64 {
	free, err := diskFree(dir)
	if err != nil {
		log.Debug("the room on the disk is not known", "store", dir, "err", err)
		return maxStore
	}
	room := free + totalFileSize(filepath.Join(dir, jetstreamDir))
	if room < minDiskSpace {
		log.Warn("the disk of the store is nearly full, or small: streams can stop taking writes", "store", dir, "bytes", room, "want", minDiskSpace)
	}
	return max(room/2, 1)
}

// totalFileSize returns the size of all files below dir, as far as they can be read.
func totalFileSize(dir string) (sum int64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			sum += info.Size()
		}
		return nil
	})
	return sum
}
