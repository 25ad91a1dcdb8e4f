//go:build idlemutex

package random

import (
	"slices"
	_ "unsafe" // for go:linkname
)

// Package synctest stops fake time while a goroutine waits for a mutex. If the holder of the mutex
// sleeps, it then never wakes up. That happens at delay points, in a handshake of nats.go and in a
// server that stops. So init adds mutexes to the runtime's table of the waits during which fake
// time passes. The linker allows that only with -checklinkname=0, which is why this file has a tag.
//
// Replacing the runtime's source in an overlay would recompile every dependency, and the go
// command refuses it for a toolchain that it has downloaded.

// waitReasons is less than the length of the runtime's tables, which list the mutexes early.
const waitReasons = 32

//go:linkname waitReasonStrings runtime.waitReasonStrings
var waitReasonStrings [waitReasons]string

//go:linkname isIdleInSynctest runtime.isIdleInSynctest
var isIdleInSynctest [waitReasons]bool

func init() {
	for _, reason := range []string{"sync.Mutex.Lock", "sync.RWMutex.RLock", "sync.RWMutex.Lock"} {
		i := slices.Index(waitReasonStrings[:], reason)
		if i < 0 {
			panic("this Go release has no wait reason " + reason + ": adapt idle_mutex_test.go")
		}
		isIdleInSynctest[i] = true
	}
	mutexWaitsAreIdle = true
}
