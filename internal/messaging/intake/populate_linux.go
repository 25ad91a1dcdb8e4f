package intake

import (
	"os"
	"syscall"
	"unsafe"
)

// madvPopulateWrite is Linux's MADV_POPULATE_WRITE, which package syscall does not have.
const madvPopulateWrite = 23

// populate asks the kernel to map all pages of data in one call, without changing their content. Otherwise
// the first write to each page causes a page fault, and those faults cost more than all other work on a
// large message. Kernels before 5.14 reject the call, which is harmless.
func populate(data []byte) {
	page := uintptr(os.Getpagesize())
	skip := -uintptr(unsafe.Pointer(unsafe.SliceData(data))) & (page - 1)
	if uintptr(len(data)) > skip {
		_ = syscall.Madvise(data[skip:], madvPopulateWrite)
	}
}
