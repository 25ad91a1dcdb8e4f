package kv_test

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func must[T any](t *testing.T, v T, err error) T {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// key makes a key pair, and returns its public key as well.
func key(t *testing.T, create func() (nkeys.KeyPair, error)) (nkeys.KeyPair, string) {
	t.Helper()
	pair, err := create()
	if err != nil {
		t.Fatal(err)
	}
	public, err := pair.PublicKey()
	return pair, must(t, public, err)
}

// hosted starts n servers in operator mode, as hosted NATS runs, with an account that has these tiers
// of JetStream. It returns a server's address and a user of the account.
func hosted(t *testing.T, n int, tiers jwt.JetStreamTieredLimits) (at string, user nats.Option) {
	t.Helper()
	operator, operatorPub := key(t, nkeys.CreateOperator)
	account, accountPub := key(t, nkeys.CreateAccount)
	_, systemPub := key(t, nkeys.CreateAccount)
	userKey, userPub := key(t, nkeys.CreateUser)
	encoded, err := jwt.NewOperatorClaims(operatorPub).Encode(operator)
	claims, err := jwt.DecodeOperatorClaims(must(t, encoded, err))
	must(t, claims, err)
	resolver := &server.MemAccResolver{}
	ac := jwt.NewAccountClaims(accountPub)
	ac.Limits.JetStreamTieredLimits = tiers
	for public, c := range map[string]*jwt.AccountClaims{accountPub: ac, systemPub: jwt.NewAccountClaims(systemPub)} {
		encoded, err := c.Encode(operator)
		if err := resolver.Store(public, must(t, encoded, err)); err != nil {
			t.Fatal(err)
		}
	}
	var routes []*url.URL
	var ports []int
	for range n {
		port, err := natstest.FreePort()
		ports = append(ports, must(t, port, err))
		routes = append(routes, &url.URL{Scheme: "nats-route", Host: fmt.Sprintf("127.0.0.1:%d", port)})
	}
	for i, port := range ports {
		o := &server.Options{
			ServerName: fmt.Sprint("s", i), Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true,
			JetStream: true, StoreDir: t.TempDir(), JetStreamMaxMemory: 64 << 20, JetStreamMaxStore: 1 << 30,
			TrustedOperators: []*jwt.OperatorClaims{claims}, AccountResolver: resolver, SystemAccount: systemPub,
		}
		if n > 1 {
			o.Cluster, o.Routes = server.ClusterOpts{Name: "hosted", Host: "127.0.0.1", Port: port}, routes
		}
		srv, err := server.NewServer(o)
		must(t, srv, err).Start()
		t.Cleanup(func() { srv.Shutdown(); srv.WaitForShutdown() })
		if !srv.ReadyForConnections(30 * time.Second) {
			t.Fatal("the server is not ready")
		}
		at = srv.ClientURL()
	}
	token, err := jwt.NewUserClaims(userPub).Encode(account)
	must(t, token, err)
	seed, err := userKey.Seed()
	return at, nats.UserJWTAndSeed(token, string(must(t, seed, err)))
}

// An account that may have streams with one copy only gets a bucket with one, on a server by itself and
// on a cluster that could keep three. If it may have none that the servers can keep, the error says so.
func TestCreateInTiers(t *testing.T) {
	t.Parallel()
	room := jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: 256 << 20, Streams: -1, Consumer: -1}
	for _, tt := range []struct {
		servers int
		tier    string
		want    int // copies; 0: refused
	}{{1, "R1", 1}, {3, "R1", 1}, {3, "R3", 3}, {1, "R3", 0}} {
		t.Run(fmt.Sprint(tt.tier, " on ", tt.servers), func(t *testing.T) {
			t.Parallel()
			at, user := hosted(t, tt.servers, jwt.JetStreamTieredLimits{tt.tier: room})
			b := handle(t, natstest.Dial(t, at, user), byItself)
			err := b.Open(within(t, 30*time.Second))
			if tt.want == 0 {
				if _, ok := errors.AsType[*kv.RefusedError](err); !ok || !strings.Contains(err.Error(), "tiers") {
					t.Errorf("Open = %v, want an error that names the tiers", err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			info, _, err := b.Inspect(within(t, 30*time.Second))
			if err != nil || info.Config.Replicas != tt.want {
				t.Errorf("%d copies, want %d, %v", info.Config.Replicas, tt.want, err)
			}
		})
	}
}

// The recorder leaves two streams to durable messages, and takes the size that the tier allows.
func TestRecorderInTiers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		streams int64
		mail    bool  // its streams exist
		want    int64 // bytes; 0: no recorder
	}{{3, false, 0}, {4, false, 8 << 20}, {4, true, 8 << 20}} {
		at, user := hosted(t, 1, jwt.JetStreamTieredLimits{"R1": {DiskStorage: 1 << 30, DiskMaxStreamBytes: 8 << 20, Streams: tt.streams, Consumer: -1}})
		nc := natstest.Dial(t, at, user)
		b := handle(t, nc, byItself)
		if err := b.Open(within(t, 30*time.Second)); err != nil {
			t.Fatal(err)
		}
		if tt.mail {
			for _, name := range kv.Streams(strings.TrimPrefix(stream, "KV_"))[1:3] {
				api(t, nc, "STREAM.CREATE."+name, jetstream.StreamConfig{Name: name})
			}
		}
		err, got := b.Record(t.Context(), 0), int64(0)
		if info, err := b.Recorder(t.Context()); err == nil {
			got = info.Config.MaxBytes
		}
		if got != tt.want || (err != nil) != (tt.want == 0) {
			t.Errorf("%+v: the recorder has %d bytes, %v", tt, got, err)
		}
	}
}
