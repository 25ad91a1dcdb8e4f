package embedded

import (
	"io/fs"
	"log/slog"
	"path/filepath"
)

// minDiskSpace is the disk space that a fabric needs to run indefinitely. Stream files are larger than the
// messages in them, because nats-server writes up to 8 MiB to a file before it compacts it.
const minDiskSpace = 64 << 20

// capacity returns the number of bytes that streams may use without filling the disk. After a write has
// failed on a full disk, a stream accepts no more writes until the server restarts. The capacity is half of
// the available space, because files keep deleted messages for a while. The available space includes the
// existing stream files.
func capacity(dir string, log *slog.Logger) int64 {
	free, err := diskFree(dir)
	if err != nil {
		log.Debug("cannot measure the free disk space", "store", dir, "err", err)
		return maxStore
	}
	room := free + totalFileSize(filepath.Join(dir, jetstreamDir))
	if room < minDiskSpace {
		log.Warn("the disk of the store is nearly full, or small: streams may stop accepting writes", "store", dir, "bytes", room, "want", minDiskSpace)
	}
	return max(room/2, 1)
}

// totalFileSize returns the size of all readable files below dir.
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
