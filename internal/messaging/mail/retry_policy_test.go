package mail

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestAttempts(t *testing.T) {
	a := retryPolicy{maxAttempts: 10, backoff: time.Second}
	failed := errors.New("not handled")
	for n, want := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60, 60} {
		if f, pause := a.decide(n+1, failed); f != outcomeRetry || pause != want*time.Second || a.isLast(n+1) || a.exhausted(n+1) {
			t.Errorf("after attempt %d: %d, %v, want a pause of %d s", n+1, f, pause, want)
		}
	}
	for n := range 12 {
		if f, _ := a.decide(n+1, nil); f != outcomeDone {
			t.Errorf("attempt %d has succeeded: %d", n+1, f)
		}
	}
	for _, n := range []int{10, 11} { // 11: somebody has lowered the limit meanwhile
		if f, _ := a.decide(n, failed); f != outcomeDeadLetter || !a.isLast(n) {
			t.Errorf("attempt %d of 10 has failed: %d", n, f)
		}
	}
	if a.exhausted(10) || !a.exhausted(11) {
		t.Error("10 attempts are not 10")
	}
	if f, pause := (retryPolicy{maxAttempts: math.MaxInt, backoff: time.Hour}).decide(1<<30, failed); f != outcomeRetry || pause != maxBackoff {
		t.Errorf("late attempt: %d, %v", f, pause)
	}
}

func TestReadAck(t *testing.T) {
	for data, want := range map[string]error{
		`{"stream":"fab_c_e_mail", "seq":7}`:                   nil,
		`{"stream":"fab_c_e_mail","seq":7,"duplicate": true}`:  nil,
		`{"stream":"fab_c_e_mail","domain":"d","seq":7}`:       nil,
		`{"stream":"fab_c_e_mail","seq":7}`:                    nil,
		`{"stream":"fab_c_e_mail","seq":07}`:                   ErrForeign,
		`{"stream":"fab_c_e_mail","seq":18446744073709551617}`: ErrForeign,
		`{"stream":"fab_c_e_mail", "seq":0}`:                   ErrForeign,
		`{"stream":"fab_c_e_mail", "seq":}`:                    ErrForeign,
		`{"stream":"fab_c_e_mail", "seq":7x}`:                  ErrForeign,
		`{"stream":"fab_c_e_mail2", "seq":7}`:                  ErrForeign,
		`{"stream":"fab_c_e_dead", "seq":7}`:                   ErrForeign,
		`{}`:                                                   ErrForeign, ``: ErrForeign, `null`: ErrForeign, `7`: ErrForeign, `"x"`: ErrForeign,
		`{"error":{"code":503,"err_code":10077,"description":"maximum messages per subject exceeded"},"stream":"fab_c_e_mail","seq":0}`: ErrFull,
		`{"error":{"code":503,"err_code":10077,"description":"d"},"stream":"another","seq":0}`:                                          ErrForeign,
		`{"error":{"code":400,"err_code":10054,"description":"d"},"stream":"fab_c_e_mail","seq":0}`:                                     ErrTooLarge,
		`{"error":{"code":503,"err_code":10008,"description":"d"}}`:                                                                     ErrBusy,
		`{"error":{"code":503,"err_code":1,"description":"d"}}`:                                                                         ErrBusy,
		`{"error":{"code":409,"err_code":10158,"description":"d"}}`:                                                                     ErrBusy,
	} {
		if err := readAck("fab_c_e_mail", []byte(data)); !errors.Is(err, want) {
			t.Errorf("readAck(%s) = %v, want %v", data, err, want)
		}
	}
	err := readAck("fab_c_e_mail", []byte(`{"error":{"code":400,"err_code":10071,"description":"d"}}`))
	if e, ok := errors.AsType[*jetstream.APIError](err); !ok || e.ErrorCode != 10071 {
		t.Errorf("another error: %v", err)
	}
}
