package conn

import (
	"errors"
	"net"
	"slices"
	"testing"
	"time"
)

// A timeoutError is the error of a dial that times out.
type timeoutError struct{}

func (timeoutError) Error() string   { return "i/o timeout" }
func (timeoutError) Timeout() bool   { return true }
func (timeoutError) Temporary() bool { return true }

// A fakeDialer is a fastFailDialer without a network. It records the addresses that were dialed.
type fakeDialer struct {
	*fastFailDialer
	silent map[string]bool // the others refuse
	tried  []string
	given  []time.Duration
}

const fullTimeout = 2 * time.Second

func newFakeDialer(silent ...string) *fakeDialer {
	s := &fakeDialer{fastFailDialer: newFastFailDialer(net.Dialer{Timeout: fullTimeout}, nil), silent: map[string]bool{}}
	for _, address := range silent {
		s.silent[address] = true
	}
	s.dial = func(d net.Dialer, _, address string) (net.Conn, error) {
		s.tried, s.given = append(s.tried, address), append(s.given, d.Timeout)
		if s.silent[address] {
			return nil, &net.OpError{Op: "dial", Err: timeoutError{}}
		}
		return nil, errors.New("connection refused")
	}
	return s
}

// dialRound dials as nats.go does in one round, and returns what was tried.
func (s *fakeDialer) dialRound(addresses ...string) []string {
	s.tried, s.given = nil, nil
	for _, address := range addresses {
		_, _ = s.Dial("tcp", address)
	}
	return s.tried
}

// TestMuteAddresses: an address that does not answer costs little time after the first try, until it answers.
func TestMuteAddresses(t *testing.T) {
	s := newFakeDialer("mute:1")
	try := func(address string, want ...time.Duration) {
		t.Helper()
		if s.dialRound(slices.Repeat([]string{address}, len(want))...); !slices.Equal(s.given, want) {
			t.Errorf("%s gets %v, want %v", address, s.given, want)
		}
	}
	try("mute:1", fullTimeout, shortDialTimeout, shortDialTimeout, shortDialTimeout, fullTimeout, shortDialTimeout)
	try("down:1", fullTimeout, fullTimeout)
	s.silent["mute:1"] = false
	try("mute:1", shortDialTimeout, fullTimeout)
}

// TestMuteAddressesAreLast: once the process has been connected, addresses that have never answered are tried
// after all others, one in each round, and each has its turn.
func TestMuteAddressesAreLast(t *testing.T) {
	pool := []string{"a:1", "b:1", "c:1", "mine:1"}
	s := newFakeDialer(pool[:3]...)
	s.dialRound("mine:1")
	s.markConnected()
	for i, want := range [][]string{
		{"a:1", "mine:1"}, // as new to the process as the others
		{"b:1", "mine:1"}, {"c:1", "mine:1"},
		{"mine:1"}, // everyone had its turn
		{"a:1", "mine:1"}, {"b:1", "mine:1"},
	} {
		if got := s.dialRound(pool...); !slices.Equal(got, want) {
			t.Errorf("round %d tries %v, want %v", i, got, want)
		}
		if s.given[0] > shortDialTimeout && want[0] != "mine:1" {
			t.Errorf("round %d gives %s %v", i, want[0], s.given[0])
		}
		s.nextRound()
	}
	s.markConnected()
	if got := s.dialRound(pool...); !slices.Equal(got, []string{"mine:1"}) {
		t.Errorf("the first round of the next outage tries %v", got)
	}
	s.nextRound()
	if got := s.dialRound(pool...); !slices.Equal(got, []string{"c:1", "mine:1"}) {
		t.Errorf("its second round tries %v", got)
	}
}

func TestFirstRoundWaitsForOneListedAddress(t *testing.T) {
	s := newFakeDialer("discovered:1", "discovered:2", "listed:1", "listed:2")
	s.listed = parseListedServers([]string{"listed:1", "listed:2"})
	s.markConnected()

	got := s.dialRound("discovered:1", "discovered:2", "listed:1", "listed:2")

	if want := []string{"discovered:1", "listed:1"}; !slices.Equal(got, want) {
		t.Errorf("the first round tries %v, want %v", got, want)
	}
}
