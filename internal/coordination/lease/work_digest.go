package lease

import (
	"fmt"
	"hash/fnv"
	"runtime/debug"
	"sync"
)

// maxWorkNames limits the names that a workDigest remembers. A process with more has probably made
// its names from data, such as one for each customer, so they do not say what kind of process it
// is.
const maxWorkNames = 64

// A workDigest is a checksum of what a process does: its program, and each name that it has worked
// under, in any order. Package status compares the digests of two processes, to tell whether one
// has replaced the other. It is safe for concurrent use.
type workDigest struct {
	program uint32

	mu    sync.Mutex      // guards names
	names map[uint32]bool // their checksums; at most maxWorkNames+1
}

func newWorkDigest() *workDigest {
	d := &workDigest{names: map[uint32]bool{}}
	if info, ok := debug.ReadBuildInfo(); ok {
		d.program = checksum(info.Path) // of the main package, which is the same in every version
	}
	return d
}

func (d *workDigest) add(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.names) <= maxWorkNames {
		d.names[checksum(name)] = true
	}
}

// String returns the digest as it is stored. Different releases compare their digests, so the
// algorithm must not change.
func (d *workDigest) String() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.names) > maxWorkNames {
		return fmt.Sprintf("%08x", ^d.program)
	}

	sum := d.program
	for name := range d.names {
		sum += name
	}
	return fmt.Sprintf("%08x", sum)
}

func checksum(text string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(text)) // cannot fail
	return h.Sum32()
}

// ReportWork notes that this process works under a name of some kind, such as "service" and
// "resize". The next renewal stores that in [SessionRecord].Work.
func (s *Session) ReportWork(kind, name string) { s.workDigest.add(kind + " " + name) }
