package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// The directory is a link, which names another one by the time of the sync.
func TestWriteWithFailingDirectorySync(t *testing.T) {
	unreadable := filepath.Join(t.TempDir(), "drop")
	if err := os.Mkdir(unreadable, 0o300); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, synced string
		want         error
	}{
		{name: "unsupported", synced: "/proc"}, // returns EINVAL, as some shares do
		{name: "unreadable", synced: unreadable},
		{name: "other failure", synced: "absent", want: fs.ErrNotExist},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.synced == unreadable && os.Geteuid() == 0 {
				t.Skip("root can read every directory")
			}
			dir := filepath.Join(t.TempDir(), "link")
			if err := os.Symlink(t.TempDir(), dir); err != nil {
				t.Fatal(err)
			}
			install := func(from, to string) error {
				return errors.Join(os.Rename(from, to), os.Remove(dir), os.Symlink(tt.synced, dir))
			}
			if err := Write(filepath.Join(dir, "file"), 0o600, content(nil), install); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		})
	}
}

func TestImpossibleSyncIsNoFault(t *testing.T) {
	for errno, want := range map[syscall.Errno]bool{
		syscall.EINVAL: true, syscall.ENOTSUP: true, syscall.ENOSYS: true, syscall.EACCES: true,
		syscall.EIO: false, syscall.ENOSPC: false,
	} {
		if got := isSyncImpossible(&fs.PathError{Op: "sync", Err: errno}); got != want {
			t.Errorf("%v: got %t, want %t", errno, got, want)
		}
	}
}
