package natstest

import "flag"

// RaiseParallelism lets eight parallel tests run at once, unless -parallel is given. Call it from a
// TestMain whose tests mostly wait for leases and servers.
func RaiseParallelism() {
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err) // not in a test binary
	}
}
