package electionrecord

import (
	"strconv"
	"strings"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/names"
)

// A limit is what fabric-node lead --at-most enforces: how many commands run at a time under one name. Each of its slots
// is an election, and each process states in its metadata which limit it holds or waits for. Released names call a slot a seat.

// MaxSlots is the largest number of slots of a limit.
const MaxSlots = 100

const (
	slotInfix   = "_seat_"
	callInfix   = "_call_"
	randomLen   = 12 // random characters in a PID from LimitCallerPID; the rest of a NUID is a counter
	limitKey    = "fabric_limit"
	priorityKey = "fabric_priority"
)

// SlotElection returns the name of the election for slot number of the limit name. Numbers begin at 1.
func SlotElection(name string, number int) string { return name + slotInfix + strconv.Itoa(number) }

// ParseSlot returns the limit and the number of the slot, if election is a slot.
func ParseSlot(election string) (name string, number int, ok bool) {
	return splitNumber(election, slotInfix)
}

// LimitMeta returns the metadata of a process that wants one of atMost slots of the limit name. The default priority of 0
// is left out.
func LimitMeta(name string, atMost, priority int) map[string]string {
	meta := map[string]string{limitKey: name + "/" + strconv.Itoa(atMost)}
	if priority != 0 {
		meta[priorityKey] = strconv.Itoa(priority)
	}
	return meta
}

// GetsSlotBefore reports whether the process with the metadata a gets a slot before the one with b, given that it joined
// earlier. That is so if both want the same limit, and b has no higher priority.
func GetsSlotBefore(a, b map[string]string) bool {
	priority := func(meta map[string]string) int {
		n, _ := strconv.Atoi(meta[priorityKey]) // 0 if it is missing
		return n
	}
	return a[limitKey] == b[limitKey] && priority(a) >= priority(b)
}

// ParseLimitMeta returns the limit that [LimitMeta] was called with, if meta comes from there.
func ParseLimitMeta(meta map[string]string) (name string, atMost int, ok bool) {
	return splitNumber(meta[limitKey], "/")
}

// LimitCallerPID returns a random PID for a process that wants a slot of the limit name. The form of the PID tells
// package status that the process runs one command, and is not expected to come back.
func LimitCallerPID(name string) string {
	random := nuid.New().Next()[:randomLen]
	return name[:min(len(name), names.MaxLen-len(callInfix)-len(random))] + callInfix + random
}

// ParseLimitCallerPID returns the name that [LimitCallerPID] was called with, if pid comes from there. A long name is truncated.
func ParseLimitCallerPID(pid string) (name string, ok bool) {
	i := strings.LastIndex(pid, callInfix)
	return pid[:max(i, 0)], i > 0 && len(pid)-i == len(callInfix)+randomLen
}

// splitNumber returns the name before the last sep in text, and the number after it.
func splitNumber(text, sep string) (name string, number int, ok bool) {
	before, after, ok := strings.CutLast(text, sep)
	if !ok {
		return "", 0, false
	}
	number, err := strconv.Atoi(after)
	return before, number, err == nil && number >= 1 && number <= MaxSlots && names.Check("election", before) == nil
}
