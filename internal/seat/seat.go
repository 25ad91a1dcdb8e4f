// Package seat names the seats of a limit, under which only so many commands run at a time. Each seat is an election. A
// process says in its meta data which limit it has or waits for.
package seat

import (
	"strconv"
	"strings"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Max is the largest number of seats. A process that waits watches each of them.
const Max = 100

const (
	seatInfix = "_seat_"
	callInfix = "_call_"
	randomLen = 12 // of a caller's PID; a NUID has a counter after so many random characters
	metaKey   = "fabric_limit"
)

// Election returns the name of the election for seat number of the limit name. Numbers begin at 1.
func Election(name string, number int) string { return name + seatInfix + strconv.Itoa(number) }

// Parse returns the limit and the number of the seat, if election is a seat.
func Parse(election string) (name string, number int, ok bool) {
	return splitNumber(election, seatInfix)
}

// Meta returns the meta data of a process that wants one of atMost seats of the limit name.
func Meta(name string, atMost int) map[string]string {
	return map[string]string{metaKey: name + "/" + strconv.Itoa(atMost)}
}

// Wanted returns what [Meta] was called with, if meta comes from there.
func Wanted(meta map[string]string) (name string, atMost int, ok bool) {
	return splitNumber(meta[metaKey], "/")
}

// Caller returns a new PID for a process that wants a seat of the limit name, and was given no PID. So its PID tells that
// it was to run once, and will not come back.
func Caller(name string) string {
	random := nuid.New().Next()[:randomLen]
	return name[:min(len(name), token.MaxLen-len(callInfix)-len(random))] + callInfix + random
}

// CallOf returns the name that [Caller] was called with, if pid comes from there. Of a long name, it has the beginning.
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
