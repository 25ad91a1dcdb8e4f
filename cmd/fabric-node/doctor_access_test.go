package main

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/doctor"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestJWTExpiryIsNamed(t *testing.T) {
	operator := natstest.Must(nkeys.CreateOperator())(t)
	account := natstest.Must(nkeys.CreateAccount())(t)
	user := natstest.Must(nkeys.CreateUser())(t)
	public := func(key nkeys.KeyPair) string { return natstest.Must(key.PublicKey())(t) }
	resolver := &server.MemAccResolver{}
	resolver.Store(public(account), natstest.Must(jwt.NewAccountClaims(public(account)).Encode(operator))(t))
	t.Setenv("FABRIC_SERVER", natsServer(t, &server.Options{TrustedKeys: []string{public(operator)}, AccountResolver: resolver}))
	t.Setenv("NATS_SEED", string(natstest.Must(user.Seed())(t)))
	issue := func(life time.Duration) {
		claims := jwt.NewUserClaims(public(user))
		claims.Expires = time.Now().Add(life).Unix()
		t.Setenv("NATS_JWT", natstest.Must(claims.Encode(account))(t))
	}

	const day = 24 * time.Hour
	for life, want := range map[time.Duration]bool{15 * day: false, 13 * day: true, 10 * time.Minute: false} {
		issue(life)
		if _, wrong := examine(t); strings.Contains(wrong["credentials"].Message, "expires in") != want {
			t.Errorf("with a JWT for %v, doctor finds %v; want a warning: %t", life, wrong, want)
		}
	}

	issue(-time.Hour)
	finds(t, doctor.Critical, "connection", "JWT has expired", "issue new credentials")
	for _, command := range []string{"status", "run"} {
		expect(t, exit.Connect, command).stderr("JWT has expired", "issue new credentials")
	}
}

func TestDoctorFindsAWildcardSubscriber(t *testing.T) {
	natstest.Gate(t)
	s := natstest.Start(t)
	nc := s.Connect()
	check := func(what string, want bool) {
		t.Helper()
		if _, wrong := examine(t, "-s", s.URL()); strings.Contains(wrong["subjects"].Message, "wildcard") != want {
			t.Errorf("with %s, doctor finds %v; want a warning: %t", what, wrong, want)
		}
	}

	for subject, want := range map[string]bool{"fab.>": true, "fab.shop.production.u.*.*": true, "fab.shop.production.u.a.*": false, "fab.other.>": false} {
		sub := natstest.Must(nc.Subscribe(subject, func(*nats.Msg) {}))(t)
		natstest.Flush(t, nc)
		check(subject, want)
		sub.Unsubscribe()
	}
	natstest.CreateStream(t, natstest.JetStream(t, nc), jetstream.StreamConfig{Name: "AUDIT", Subjects: []string{"fab.>"}})
	check("a stream", true)
}
