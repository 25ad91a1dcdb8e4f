package cli

import "github.com/natsfabric/natsfabric/fabric"

// NamesOf returns the name of each item. It leaves out items for which name returns "".
func NamesOf[T any](items []T, name func(T) string) (names []string) {
	for _, item := range items {
		if n := name(item); n != "" {
			names = append(names, n)
		}
	}
	return names
}

// PIDsOf converts arguments to PIDs.
func PIDsOf(names []string) (pids []fabric.PID) {
	for _, name := range names {
		pids = append(pids, fabric.PID(name))
	}
	return pids
}
