// Package seat names the slots of fabric-node lead --at-most, which limits how many commands run at a time.
// A slot is called a seat in released names. Each slot is an election, and each process states in its
// metadata which limit it holds or waits for.
package seat

import (
	"strconv"
	"strings"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Max is the largest number of slots of a limit.
const Max = 100

const (
	seatInfix   = "_seat_"
	callInfix   = "_call_"
	randomLen   = 12 // random characters in a PID from Caller; the rest of a NUID is a counter
	metaKey     = "fabric_limit"
	priorityKey = "fabric_priority"
)

// Election returns the name of the election for seat number of the limit name. Numbers begin at 1.
func Election(name string, number int) string { return name + seatInfix + strconv.Itoa(number) }

// Parse returns the limit and the number of the seat, if election is a seat.
func Parse(election string) (name string, number int, ok bool) {
	return splitNumber(election, seatInfix)
}

// Meta returns the metadata of a process that wants one of atMost slots of the limit name.
func Meta(name string, atMost int) map[string]string {
	return map[string]string{metaKey: name + "/" + strconv.Itoa(atMost)}
}

// MetaWithPriority is [Meta] for a process that campaigns with a priority. The default of 0 is left out.
func MetaWithPriority(name string, atMost, priority int) map[string]string {
	meta := Meta(name, atMost)
	if priority != 0 {
		meta[priorityKey] = strconv.Itoa(priority)
	}
	return meta
}

// Precedes reports whether the process with the metadata a gets a slot before the one with b, given that it joined
// earlier. That is so if both want the same limit, and b has no higher priority.
func Precedes(a, b map[string]string) bool {
	priority := func(meta map[string]string) int {
		n, _ := strconv.Atoi(meta[priorityKey]) // 0 if it is missing
		return n
	}
	return a[metaKey] == b[metaKey] && priority(a) >= priority(b)
}

// Wanted returns what [Meta] was called with, if meta comes from there.
func Wanted(meta map[string]string) (name string, atMost int, ok bool) {
	return splitNumber(meta[metaKey], "/")
}

// Caller returns a random PID for a process that wants a slot of the limit name. The form of the PID tells
// package status that the process runs one command, and is not expected to come back.
func Caller(name string) string {
	random := nuid.New().Next()[:randomLen]
	return name[:min(len(name), token.MaxLen-len(callInfix)-len(random))] + callInfix + random
}

// CallOf returns the name that [Caller] was called with, if pid comes from there. A long name is truncated.
func CallOf(pid string) (name string, ok bool) {
	i := strings.LastIndex(pid, callInfix)
	return pid[:max(i, 0)], i > 0 && len(pid)-i == len(callInfix)+randomLen
}

// splitNumber returns the name before the last sep in text, and the number after it.
func splitNumber(text, sep string) (name string, number int, ok bool) {
	i := strings.LastIndex(text, sep)
	if i < 0 {
		return "", 0, false
	}
	number, err := strconv.Atoi(text[i+len(sep):])
	return text[:i], number, err == nil && number >= 1 && number <= Max && token.Check("election", text[:i]) == nil
}
