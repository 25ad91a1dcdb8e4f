package natstest

import (
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

func orFatal[T any](t *testing.T, v T, err error) T {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// keyPair creates a key pair, and also returns its public key.
func keyPair(t *testing.T, create func() (nkeys.KeyPair, error)) (nkeys.KeyPair, string) {
	t.Helper()
	pair, err := create()
	if err != nil {
		t.Fatal(err)
	}
	public, err := pair.PublicKey()
	return pair, orFatal(t, public, err)
}

// Hosted starts n servers in operator mode, as a hosted NATS service runs them, with an account that has
// these JetStream tiers. It returns a server's address and the credentials of a user.
func Hosted(t *testing.T, n int, tiers jwt.JetStreamTieredLimits) (at string, user nats.Option) {
	t.Helper()
	if n > 1 {
		NeedsCluster(t)
	}
	operator, operatorPub := keyPair(t, nkeys.CreateOperator)
	account, accountPub := keyPair(t, nkeys.CreateAccount)
	_, systemPub := keyPair(t, nkeys.CreateAccount)
	userKey, userPub := keyPair(t, nkeys.CreateUser)
	encoded, err := jwt.NewOperatorClaims(operatorPub).Encode(operator)
	claims, err := jwt.DecodeOperatorClaims(orFatal(t, encoded, err))
	orFatal(t, claims, err)
	resolver := &server.MemAccResolver{}
	ac := jwt.NewAccountClaims(accountPub)
	ac.Limits.JetStreamTieredLimits = tiers
	for public, c := range map[string]*jwt.AccountClaims{accountPub: ac, systemPub: jwt.NewAccountClaims(systemPub)} {
		encoded, err := c.Encode(operator)
		if err := resolver.Store(public, orFatal(t, encoded, err)); err != nil {
			t.Fatal(err)
		}
	}
	var routes []*url.URL
	var ports []int
	for range n {
		port, err := FreePort()
		ports = append(ports, orFatal(t, port, err))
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
		orFatal(t, srv, err).Start()
		t.Cleanup(func() { srv.Shutdown(); srv.WaitForShutdown() })
		if !srv.ReadyForConnections(30 * time.Second) {
			t.Fatal("the server is not ready")
		}
		at = srv.ClientURL()
	}
	token, err := jwt.NewUserClaims(userPub).Encode(account)
	orFatal(t, token, err)
	seed, err := userKey.Seed()
	return at, nats.UserJWTAndSeed(token, string(orFatal(t, seed, err)))
}
