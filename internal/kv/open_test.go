package kv_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestOpenCreatesWhatItChecks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		began := time.Now()
		b, nc, _ := opened(t, s)
		if took := time.Since(began); took > 10*time.Millisecond {
			t.Errorf("the first Open took %v, want no wait", took)
		}
		if b.MaxLease() != ttl {
			t.Errorf("Longest() = %v, want %v", b.MaxLease(), ttl)
		}
		info := api(t, nc, "STREAM.INFO."+stream, nil)
		config := info["config"].(map[string]any)
		for field, want := range map[string]any{
			"storage": "file", "max_msgs_per_subject": 1.0, "deny_delete": true, "deny_purge": true,
			"allow_msg_ttl": true, "allow_direct": false, "discard": "new", "num_replicas": 1.0,
			"max_msg_size": float64(kv.MaxRecord), "allow_rollup_hdrs": false,
		} {
			if got := config[field]; got != want {
				t.Errorf("%s = %v, want %v", field, got, want)
			}
		}
		// Revisions begin at the time of the creation, in microseconds.
		first := uint64(info["state"].(map[string]any)["first_seq"].(float64))
		if low, high := uint64(began.UnixMicro()), uint64(time.Now().UnixMicro()); first < low || first > high+1 {
			t.Errorf("first revision %d, want %d to %d", first, low, high)
		}
	})
}

// Each is created in place of the bucket with one setting changed. TestCheckNamesTheSetting has the other settings.
func TestOpenRefusesABucketSetUpDifferently(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, nc, _ := opened(t, s)
		good := api(t, nc, "STREAM.INFO."+stream, nil)["config"].(map[string]any)
		deleteBucket(t, nc)
		for _, c := range []struct {
			field  string
			change map[string]any
		}{
			{"storage", map[string]any{"storage": "memory"}},
			{"deny_purge", map[string]any{"deny_purge": false}},
			{"deny_purge", map[string]any{"deny_purge": false, "allow_rollup_hdrs": true}},
			{"deny_purge", map[string]any{"subject_delete_marker_ttl": time.Minute, "allow_rollup_hdrs": true, "deny_purge": false}},
			{"no_ack", map[string]any{"no_ack": true}},
			{"republish", map[string]any{"republish": nil}},
			{"republish", map[string]any{"republish": map[string]any{"src": "$KV.fab_test_production.>", "dest": "elsewhere.>"}}},
			{"republish", map[string]any{"republish": map[string]any{"src": "$KV.fab_test_production.>", "dest": feed + ".>", "headers_only": true}}},
			{"subjects", map[string]any{"subjects": []string{"other.>"}, "republish": map[string]any{"src": "other.>", "dest": feed + ".>"}}},
		} {
			config := maps.Clone(good)
			maps.Copy(config, c.change)
			if resp := api(t, nc, "STREAM.CREATE."+stream, config); resp["error"] != nil {
				t.Errorf("create with %v: %v", c.change, resp["error"])
				continue
			}
			err := newHandle(t, nc).Open(within(t, 20*time.Second))
			e, ok := errors.AsType[*kv.ConfigError](err)
			if !ok || e.Field != c.field || e.Bucket != "fab_test_production" {
				t.Errorf("Open with %v = %v, want a *ConfigError about %s", c.change, err, c.field)
			}
			deleteBucket(t, nc)
		}
	})
}

func TestOpenNeverChangesABucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, nc, _ := opened(t, s)
		before, _ := json.Marshal(api(t, nc, "STREAM.INFO."+stream, nil)["config"])
		opened(t, s, func(c *kv.Config) { c.Replicas = 3 })
		after, _ := json.Marshal(api(t, nc, "STREAM.INFO."+stream, nil)["config"])
		if string(before) != string(after) {
			t.Errorf("a second Open changed\n%s\nto\n%s", before, after)
		}
	})
}

func TestOpenMoreReplicasThanServers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		began := time.Now()
		err := newHandle(t, nc, func(c *kv.Config) { c.Replicas = 3 }).Open(within(t, time.Minute))
		if err == nil || !strings.Contains(err.Error(), "3 replicas") || time.Since(began) > time.Second {
			t.Errorf("Open with 3 replicas on one server = %v after %v, want an error at once that names them", err, time.Since(began))
		}
	})
}

// plainAccount gives the server an account without JetStream.
func plainAccount(o *server.Options) {
	plain := server.NewAccount("PLAIN")
	o.Accounts = []*server.Account{plain}
	o.Users = []*server.User{{Username: "plain", Password: "plain", Account: plain}}
}

func TestOpenWithoutJetStream(t *testing.T) {
	s := natstest.Start(t, plainAccount)
	nc := s.Connect(nats.UserInfo("plain", "plain"))
	if err := newHandle(t, nc).Open(within(t, 10*time.Second)); !errors.Is(err, kv.ErrNoJetStream) {
		t.Errorf("Open = %v, want ErrNoJetStream", err)
	}
}

func TestOpenNamesAMissingPermission(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		denied := func(subject string) error { return &kv.PermissionError{Op: "publish", Subject: subject} }
		b := newHandle(t, nc, func(c *kv.Config) { c.Denied = denied; c.Domain = "nowhere" })
		err := b.Open(within(t, 10*time.Second))
		e, ok := errors.AsType[*kv.PermissionError](err)
		if !ok || e.Subject != "$JS.nowhere.API.INFO" {
			t.Errorf("Open = %v, want a *PermissionError that names the subject", err)
		}
	})
}

// A new bucket stays closed for a lease if another node is connected. A server that does not answer one question
// meanwhile does not make everybody wait for another lease.
func TestNewBucketStaysClosedForALease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		time.AfterFunc(ttl-time.Second, func() {
			stop := s.Intercept("$JS.API.STREAM.MSG.GET."+stream, func([]byte) []byte { return nil })
			time.Sleep(500 * time.Millisecond)
			stop()
		})
		began := time.Now()
		opened(t, s, func(c *kv.Config) { c.Alone = notAlone })
		if took := time.Since(began); took < ttl || took > ttl+time.Second {
			t.Errorf("opened %v after another node was found connected, want one lease of %v", took, ttl)
		}
		began = time.Now()
		opened(t, s, func(c *kv.Config) { c.Alone = notAlone })
		if took := time.Since(began); took > 10*time.Millisecond {
			t.Errorf("a bucket that is open was joined after %v, want at once", took)
		}
	})
}

func TestClosedBucketIsOpenedByAnother(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		err := newHandle(t, nc, func(c *kv.Config) { c.Alone = notAlone }).Open(within(t, time.Second))
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Open = %v, want to wait until its context ends", err)
		}
		nc.Close() // the creator is gone
		began := time.Now()
		asked := false
		b, _, _ := opened(t, s, func(c *kv.Config) { // it is alone, but did not make the bucket
			c.Alone = func(context.Context) (bool, error) { asked = true; return true, nil }
		})
		if !asked { // a node that is connected may hold a longer lease than the newcomer knows of
			t.Error("the second to come did not ask who is there")
		}
		if took := time.Since(began); took < ttl || took > ttl+time.Second {
			t.Errorf("opened %v after it was first seen closed, want one lease of %v", took, ttl)
		}
		if b.MaxLease() != ttl {
			t.Errorf("Longest() = %v, want %v", b.MaxLease(), ttl)
		}
	})
}

// A migration leaves the bucket closed, with nobody connected to open it.
func TestNewcomerLogsItsWaitForAClosedBucket(t *testing.T) {
	for _, c := range []struct {
		name   string
		noOpen bool
		want   string
	}{
		{"candidate", false, "waiting until all earlier leases have expired"},
		{"member", true, "start a candidate or an admin"},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			var warnings []string
			logger := natstest.OnLog(func(r slog.Record) {
				if r.Level >= slog.LevelWarn {
					warnings = append(warnings, r.Message)
				}
			})
			openFor := func(limit time.Duration, noOpen bool) {
				nc, _ := connect(t, s)
				_ = newHandle(t, nc, func(c *kv.Config) {
					c.Alone = notAlone
					c.Logger = logger
					c.NoOpen = noOpen
				}).Open(within(t, limit))
			}

			openFor(time.Second, false)
			if len(warnings) > 0 {
				t.Fatalf("a short wait logged %q, want nothing", warnings)
			}
			openFor(2*ttl, c.noOpen)
			if len(warnings) != 1 || !strings.Contains(warnings[0], c.want) {
				t.Errorf("the wait logged %q, want one warning with %q", warnings, c.want)
			}
		})
	}
}

// Nobody answers the question who is there. So a newcomer does not ask while the process that made the bucket is
// about to open it.
func TestNewcomerAsksOnlyIfTheBucketStaysClosed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		maker, _ := connect(t, s)
		made := make(chan error)
		b := newHandle(t, maker, func(c *kv.Config) {
			c.Alone = func(context.Context) (bool, error) { time.Sleep(5 * time.Millisecond); return true, nil }
		})
		go func() { made <- b.Open(within(t, time.Minute)) }()
		time.Sleep(time.Millisecond)
		began := time.Now()
		opened(t, s, func(c *kv.Config) {
			c.Alone = func(context.Context) (bool, error) { time.Sleep(time.Second); return false, nil }
		})
		if took := time.Since(began); took > 20*time.Millisecond {
			t.Errorf("the second to come has the bucket after %v, and the first opened it after 5 ms", took)
		}
		natstest.Check(t, <-made)
	})
}

// A record that opened the bucket before does not open the one after it.
func TestOpenRecordOfALostBucketOpensNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		record := get(t, a, "b")
		time.Sleep(time.Millisecond) // two creations at one instant look the same
		deleteBucket(t, nc)
		other, _ := connect(t, s)
		newHandle(t, other, func(c *kv.Config) { c.Alone = notAlone }).Open(within(t, time.Second)) // ends closed, as above
		put(t, a, "b", string(record.Value), 0)
		if took := open(t, a); took < ttl {
			t.Errorf("open after %v: a late record of the lost bucket opened the new one", took)
		}
	})
}

func TestLongerLeaseIsRefused(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		opened(t, s)
		nc, _ := connect(t, s)
		err := newHandle(t, nc, func(c *kv.Config) { c.Lease = ttl + time.Millisecond }).Open(within(t, 10*time.Second))
		if e, ok := errors.AsType[*kv.LeaseError](err); !ok || e.Longest != ttl || e.Lease != ttl+time.Millisecond {
			t.Errorf("Open with a longer lease = %v, want a *LeaseError", err)
		}
		b, _, _ := opened(t, s, func(c *kv.Config) { c.Lease = time.Second })
		if b.MaxLease() != ttl {
			t.Errorf("Longest() of a process with a shorter lease = %v, want %v", b.MaxLease(), ttl)
		}
	})
}

// longerLease is the lease of an existing fabric that a process with the lease ttl joins.
const longerLease = 6 * ttl

// A bucket that was closed because it went back in time says for how long: a newcomer
// with a short lease waits as long, and shuts nobody out when it opens it.
func TestNewcomerKeepsTheLeaseOfAClosedRecord(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := opened(t, s, func(c *kv.Config) { c.Lease = longerLease })
		closed := fmt.Sprintf(`{"key":"b","created":"0001-01-01T00:00:00Z","lease_ms":%d}`, longerLease.Milliseconds())
		put(t, a, "b", closed, get(t, a, "b").Rev)
		began := time.Now()
		b, _, _ := opened(t, s)
		if took := time.Since(began); took < longerLease || took > longerLease+time.Second {
			t.Errorf("a newcomer opened the bucket after %v, want one longest lease of %v", took, longerLease)
		}
		if b.MaxLease() != longerLease {
			t.Errorf("Longest() of the newcomer = %v, want %v", b.MaxLease(), longerLease)
		}
		if err := a.Open(within(t, time.Minute)); err != nil {
			t.Errorf("Open of a member with a longer lease than the newcomer's = %v", err)
		}
	})
}

// A process that recreates a lost bucket may not know that a member has a longer lease. That member must
// announce it.
func TestMemberStatesTheLongestLeaseInANewBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s, func(c *kv.Config) { c.Lease = longerLease })
		deleteBucket(t, nc)
		made := make(chan error)
		other, _ := connect(t, s)
		b := newHandle(t, other, func(c *kv.Config) { c.Alone = notAlone })
		began := time.Now()
		go func() { made <- b.Open(within(t, time.Minute)) }()
		time.Sleep(ttl / 5)
		if err := a.Open(within(t, time.Minute)); err != nil {
			t.Errorf("Open of a member with a longer lease than the newcomer's = %v", err)
		}
		if err := <-made; err != nil {
			t.Errorf("Open of the newcomer = %v", err)
		}
		if took := time.Since(began); took < longerLease || took > longerLease+ttl {
			t.Errorf("open after %v, want one longest lease of %v", took, longerLease)
		}
		if b.MaxLease() != longerLease {
			t.Errorf("Longest() of the newcomer = %v, want %v", b.MaxLease(), longerLease)
		}
	})
}

// The only member need not wait for anybody when it recreates the lost bucket.
func TestLoneMemberOpensANewBucketAtOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		deleteBucket(t, nc)
		if took := open(t, a); took > 10*time.Millisecond {
			t.Errorf("opened after %v, want no wait", took)
		}
	})
}

func TestOpenWaitsForTheServer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, link := connect(t, s)
		link.Cut()
		time.AfterFunc(10*time.Second, link.Heal)
		began := time.Now()
		if err := newHandle(t, nc).Open(within(t, time.Minute)); err != nil {
			t.Errorf("Open = %v, want it to go on until the link is back", err)
		}
		if took := time.Since(began); took < 10*time.Second || took > 13*time.Second {
			t.Errorf("Open took %v over a link that was cut for 10 s", took)
		}
	})
}
