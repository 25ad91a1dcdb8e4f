//go:build unix && !linux

package tests

// Only Linux has faults of disks.
var diskFaults []fault

type nemesisDisks struct{}

func (*nemesis) disk(int, string) {}
