//go:build !delays

package delay

// Injected reports whether withdelays has built this program.
const Injected = false
