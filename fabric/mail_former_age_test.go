package fabric_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

const (
	mailStreamName = "fab_c_production_mail"
	deadStreamName = "fab_c_production_dead"
	formerMailAge  = 7 * 24 * time.Hour
	formerDeadAge  = 30 * 24 * time.Hour
)

// setAge gives a stream an age limit, as an operator does.
func setAge(t *testing.T, js jetstream.JetStream, stream string, age time.Duration) {
	t.Helper()
	cfg := natstest.Stream(t, js, stream).CachedInfo().Config
	cfg.MaxAge = age
	natstest.UpdateStream(t, js, cfg)
}

// setFormerAge gives a stream the settings with which release 0.21.0 has created it.
func setFormerAge(t *testing.T, js jetstream.JetStream, stream string, age time.Duration) {
	t.Helper()
	cfg := natstest.Stream(t, js, stream).CachedInfo().Config
	cfg.MaxAge = age
	cfg.Metadata = map[string]string{"theirs": "stays"}
	natstest.UpdateStream(t, js, cfg)
}

func checkAge(t *testing.T, js jetstream.JetStream, when, stream string, want time.Duration) {
	t.Helper()
	if got := natstest.Stream(t, js, stream).CachedInfo().Config.MaxAge; got != want {
		t.Errorf("%s: %s has the age limit %v, want %v", when, stream, got, want)
	}
}

func TestJoinRemovesOnlyTheFormerAgeOfDeadLetters(t *testing.T) {
	forOneAndThreeServers(t, func(t *testing.T, newConfig func(fabric.PID) fabric.Config) {
		js := natstest.Must(joinAt(t, newConfig("operator")).JetStream(t.Context()))(t)
		defer js.Conn().Close()
		restart := func() {
			cfg := newConfig("b")
			cfg.Mailbox.On = true
			leave(t, joinAt(t, cfg))
		}
		restart()

		setAge(t, js, deadStreamName, formerDeadAge)
		restart()
		checkAge(t, js, "chosen for a new stream", deadStreamName, formerDeadAge)

		setFormerAge(t, js, deadStreamName, 2*formerDeadAge)
		restart()
		checkAge(t, js, "chosen for an old stream", deadStreamName, 2*formerDeadAge)

		setFormerAge(t, js, deadStreamName, formerDeadAge)
		restart()
		checkAge(t, js, "the former default", deadStreamName, 0)
		if got := natstest.Stream(t, js, deadStreamName).CachedInfo().Config.Metadata; got["theirs"] != "stays" {
			t.Errorf("the stream has the metadata %v, want the operator's among them", got)
		}

		setAge(t, js, deadStreamName, formerDeadAge)
		restart()
		checkAge(t, js, "chosen after the removal", deadStreamName, formerDeadAge)
	})
}

func TestSenderRemovesTheFormerAgeOfMessages(t *testing.T) {
	forOneAndThreeServers(t, func(t *testing.T, newConfig func(fabric.PID) fabric.Config) {
		js := natstest.Must(joinAt(t, newConfig("operator")).JetStream(t.Context()))(t)
		defer js.Conn().Close()
		natstest.Check(t, fabric.CreateMailboxes(within(t, time.Minute), newConfig("operator")))
		sendWithAge := func(age time.Duration) {
			cfg := newConfig("sender")
			cfg.Mode, cfg.Mailbox.Age = fabric.Durable, age
			sender := joinAt(t, cfg)
			natstest.Check(t, sender.Send(within(t, time.Minute), "absent", nil))
			leave(t, sender)
		}

		setAge(t, js, mailStreamName, formerMailAge)
		sendWithAge(0)
		checkAge(t, js, "chosen for a new stream", mailStreamName, formerMailAge)

		setFormerAge(t, js, mailStreamName, time.Hour)
		sendWithAge(0)
		checkAge(t, js, "chosen for an old stream", mailStreamName, time.Hour)

		setFormerAge(t, js, mailStreamName, formerMailAge)
		sendWithAge(formerMailAge)
		sendWithAge(0)
		checkAge(t, js, "a program with that Age comes first", mailStreamName, formerMailAge)

		setFormerAge(t, js, mailStreamName, formerMailAge)
		sendWithAge(0)
		checkAge(t, js, "the former default", mailStreamName, 0)

		sendWithAge(formerMailAge)
		sendWithAge(0)
		checkAge(t, js, "a program with that Age comes second", mailStreamName, formerMailAge)
	})
}

// Each user has only the printed permissions of its role.
func TestFormerAgesNeedAnAdmin(t *testing.T) {
	natstest.Medium(t)
	roles := map[fabric.PID]fabric.Role{"root": fabric.RoleAdmin, "b": fabric.RoleCandidate}
	f := nodetest.NewSecuredFabric(t, fabric.Config{Cluster: "c", Env: "production"}, roles, permission.Shared)
	js := natstest.Must(f.Join("root").JetStream(t.Context()))(t)
	defer js.Conn().Close()
	admin := f.ConfigAs("root")
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	natstest.Check(t, fabric.CreateMailboxes(ctx, admin, "b"))
	setFormerAge(t, js, mailStreamName, formerMailAge)
	setFormerAge(t, js, deadStreamName, formerDeadAge)

	capture, warnings := captureLines("fabric repair")
	f.Join("b", mailbox, capture)
	if got := warnings(); len(got) != 2 {
		t.Errorf("Join has logged %q, want a warning that advises a repair for each stream", got)
	}

	want := fabric.BucketChange{Field: "max_age of " + deadStreamName, Want: time.Duration(0), Got: formerDeadAge}
	for _, dry := range []bool{true, false} {
		checkAge(t, js, "before the repair", mailStreamName, formerMailAge)
		checkAge(t, js, "before the repair", deadStreamName, formerDeadAge)
		if got := natstest.Must(fabric.Repair(ctx, admin, 0, dry))(t); !slices.Contains(got, want) {
			t.Errorf("Repair with dry=%t has returned %v, want %v", dry, got, want)
		}
	}
	checkAge(t, js, "after the repair", mailStreamName, 0)
	checkAge(t, js, "after the repair", deadStreamName, 0)
	nodetest.CheckNoViolations(t, f.Server)
}

func TestJoinSucceedsIfTheFormerAgeCannotBeRemoved(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a", mailbox)
		js := natstest.JetStream(t, s.Connect())
		setFormerAge(t, js, deadStreamName, formerDeadAge)
		s.RelayAPI(func(m *nats.Msg) bool { return strings.HasSuffix(m.Subject, "STREAM.UPDATE."+deadStreamName) })

		capture, warnings := captureLines("dead letters expire")
		join(t, s, "b", mailbox, capture, func(c *fabric.Config) { c.Domain = natstest.RelayDomain })

		if got := warnings(); len(got) != 1 {
			t.Errorf("Join has logged %q, want one warning", got)
		}
	})
}

// The server's disk monitor updates a stream on hold, and must not have its update undone.
func TestFormerAgeStaysDuringAHold(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a", mailbox)
		js := natstest.JetStream(t, s.Connect())
		cfg := natstest.Stream(t, js, deadStreamName).CachedInfo().Config
		cfg.MaxAge = formerDeadAge
		cfg.Metadata = map[string]string{streamhold.Key: streamhold.Format("server", cfg.MaxBytes)}
		natstest.UpdateStream(t, js, cfg)

		capture, warnings := captureLines("dead letters expire")
		join(t, s, "b", mailbox, capture)

		if got := warnings(); len(got) != 1 {
			t.Errorf("Join has logged %q, want one warning", got)
		}
		checkAge(t, js, "after Join", deadStreamName, formerDeadAge)
	})
}
