package fabric_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The next process gets what a leaving one had fetched in the order of the stream. The test needs real time: the server
// delivers each message again a moment after it was given back.
func TestMailKeepsItsOrderOverALeave(t *testing.T) {
	s := natstest.Start(t)
	a, b := join(t, s, "a"), join(t, s, "b", mailbox)
	var all []string
	for i := range 70 {
		all = append(all, strconv.Itoa(i))
	}
	mustPost(t, a, "b", all...)
	for range 60 {
		next(t, b) // received, not done
	}
	leave(t, b)
	time.Sleep(100 * time.Millisecond) // the messages are due before the next process asks for them
	expectMail(t, join(t, s, "b", mailbox), all...)
}
