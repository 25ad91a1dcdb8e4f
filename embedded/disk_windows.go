package embedded

import "golang.org/x/sys/windows"

// errDiskFull is the error of a write to a full disk.
const errDiskFull = windows.ERROR_DISK_FULL

// diskFree returns how many bytes this user can still write to the disk that dir is on.
func diskFree(dir string) (int64, error) {
	name, err := windows.UTF16PtrFromString(dir)
	if err != nil {
		return 0, err
	}
	var free uint64
	err = windows.GetDiskFreeSpaceEx(name, &free, nil, nil)
	return int64(free), err
}
