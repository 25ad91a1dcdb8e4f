package doctor

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// doctorOfFourMembers returns a doctor that has read the records of a fabric, and has no findings.
func doctorOfFourMembers(t *testing.T, s *natstest.Server, lease, roundTrip time.Duration) *doctor {
	for i := range 4 {
		cfg := fabric.Config{Cluster: "c", Env: "test", PID: fabric.PID(fmt.Sprint("m", i)), Lease: lease, Conn: s.Connect()}
		node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
		t.Cleanup(func() { node.Leave(natstest.Within(t, time.Minute)) })
	}

	link := s.Link()
	link.Delay(roundTrip)
	nc := s.Connect(link.Options()...)
	bucket := kv.New(nc, kv.Config{Name: kv.Name("c", "test"), Logger: slog.New(slog.DiscardHandler)})
	d := &doctor{App: &cli.App{}, Role: fabric.RoleAdmin, nc: nc, bucket: bucket}
	d.checkRecords(t.Context())
	d.Found = nil
	return d
}

func TestSyncTimeAdvice(t *testing.T) {
	natstest.Medium(t)
	const ms = time.Millisecond
	for _, tt := range []struct {
		name                              string
		lease, syncTime, roundTrip, stall time.Duration
		wantAdvice                        bool
	}{
		{name: "beyond the limit", lease: 2 * time.Second, syncTime: 60 * ms, wantAdvice: true},
		{name: "a longer lease", lease: 3 * time.Second, syncTime: 60 * ms},
		{name: "a distant doctor", lease: 2 * time.Second, syncTime: 10 * ms, roundTrip: 100 * ms},
		{name: "one slow write", lease: 2 * time.Second, syncTime: 10 * ms, stall: 300 * ms},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			d := doctorOfFourMembers(t, s, tt.lease, tt.roundTrip)
			s.SlowDisk(natstest.BucketWrites, tt.syncTime).Stall(tt.stall)
			d.checkBucketWrites(t.Context())

			if got := d.Found.has("disk", healthy, "a faster disk"); got != tt.wantAdvice {
				t.Errorf("found %v, want advice: %t", d.Found, tt.wantAdvice)
			}
			if got := d.Found.worst(); got != healthy {
				t.Errorf("the severity of %v is %v, want %v", d.Found, got, healthy)
			}
		})
	}
}

func TestTimeoutTellsOverloadFromAFullDisk(t *testing.T) {
	natstest.Medium(t)
	for name, full := range map[string]bool{"overload": false, "full disk": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			d := doctorOfFourMembers(t, s, fabric.DefaultLease, 0)
			if full {
				defer s.Intercept(natstest.BucketWrites, func([]byte) []byte { return nil })()
			} else {
				s.SlowDisk(natstest.BucketWrites, 900*time.Millisecond)
			}
			time.Sleep(2 * fabric.DefaultLease)
			d.checkBucketWrites(t.Context())

			if len(d.Found) != 1 || d.Found[0].Severity != Critical {
				t.Fatalf("found %v, want one critical finding", d.Found)
			}
			if f := d.Found[0]; strings.Contains(f.Message, "overloaded") == full {
				t.Errorf("the message is %q, want overload named: %t", f.Message, !full)
			}
			if f := d.Found[0]; strings.Contains(f.Fix, "free space") != full {
				t.Errorf("the fix is %q, want disk space named: %t", f.Fix, full)
			}
		})
	}
}

func TestReplicatedBucketGetsNoAdviceToAddServers(t *testing.T) {
	natstest.Medium(t)
	for name, syncTime := range map[string]time.Duration{"slow disk": 200 * time.Millisecond, "overload": 900 * time.Millisecond} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			d := doctorOfFourMembers(t, s, fabric.DefaultLease, 0)
			s.SlowDisk(natstest.BucketWrites, syncTime)
			time.Sleep(2 * fabric.DefaultLease)

			// A single server refuses more replicas, so its reply is replaced.
			stop := s.Intercept("$JS.API.STREAM.INFO.KV_"+kv.Name("c", "test"), func([]byte) []byte {
				return []byte(`{"config":{"num_replicas":3}}`)
			})
			_, _, err := d.bucket.Inspect(t.Context())
			stop()
			natstest.Check(t, err)

			d.checkBucketWrites(t.Context())
			for _, f := range d.Found {
				if strings.Contains(f.Fix, fixSlowDisk) {
					t.Errorf("the fix is %q, although the bucket has three replicas", f.Fix)
				}
			}
		})
	}
}

// A replicated bucket refuses the probe while that of another doctor is being stored.
func TestProbeBehindAnotherProbe(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name     string
		code     jetstream.ErrorCode
		duration time.Duration
		want     Severity
	}{
		{name: "it is stored", code: jsapi.GuardInFlight, duration: time.Second, want: healthy},
		{name: "it is stuck", code: jsapi.GuardInFlight, duration: time.Minute, want: Critical},
		{name: "an overload is not retried", code: jsapi.TooManyRequests, duration: time.Second, want: Critical},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			d := doctorOfFourMembers(t, s, fabric.DefaultLease, 0)
			refusal := fmt.Appendf(nil, `{"error":{"code":400,"err_code":%d}}`, tt.code)
			stop := s.Intercept("$KV."+kv.Name("c", "test")+"."+probeKey, func([]byte) []byte { return refusal })
			defer time.AfterFunc(tt.duration, stop).Stop()

			d.checkBucketWrites(t.Context())
			if got := d.Found.worst(); got != tt.want {
				t.Errorf("the severity of %v is %v, want %v", d.Found, got, tt.want)
			}
		})
	}
}

// If each of many doctors stored a probe of its own, the last would time out on slow replicas.
func TestAnotherDoctorsStoredProbeEndsTheCheck(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		d := doctorOfFourMembers(t, s, fabric.DefaultLease, 0)
		refusal := fmt.Appendf(nil, `{"error":{"code":400,"err_code":%d}}`, jsapi.GuardInFlight)
		stop := s.Intercept("$KV."+kv.Name("c", "test")+"."+probeKey, func([]byte) []byte { return refusal })
		checked := natstest.Go(func() Severity {
			d.checkBucketWrites(t.Context())
			return d.Found.worst()
		})

		time.Sleep(time.Millisecond) // the first attempt has failed, and the second is not due
		stop()
		other := natstest.Must(d.bucket.Put(t.Context(), kv.Write{Key: probeKey, Value: []byte("{}")}))(t)

		if got := natstest.Await(t, "the check", checked); got != healthy {
			t.Errorf("the severity of %v is %v, want %v", d.Found, got, healthy)
		}
		if got := natstest.Must(d.bucket.Get(t.Context(), probeKey))(t).Rev; got != other {
			t.Errorf("the probe has revision %d, want the other doctor's %d", got, other)
		}
	})
}
