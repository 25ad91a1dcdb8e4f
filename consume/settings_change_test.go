package consume

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// checkRefusal checks that the group g refuses cfg, and names a procedure that the manual has.
func (b *fixture) checkRefusal(cfg Config) {
	b.t.Helper()
	node := b.node("refused")
	defer node.Leave(b.t.Context())
	cfg.Stream = "ORDERS"
	cfg.Group = "g"
	cfg.KeyToken = 2
	_, err := Join(b.t.Context(), node, cfg)
	if !errors.Is(err, ErrMismatch) {
		b.t.Fatalf("Join = %v, want ErrMismatch", err)
	}

	procedure := regexp.MustCompile(`"([^"]+)" in (docs/\S+\.md)`).FindStringSubmatch(err.Error())
	if procedure == nil {
		b.t.Fatalf("Join = %v, want the name of a procedure", err)
	}
	heading, page := procedure[1], procedure[2]
	if text := natstest.Must(os.ReadFile("../" + page))(b.t); !strings.Contains(string(text), "## "+heading) {
		b.t.Errorf("%s has no section %q", page, heading)
	}
}

// This follows "Changing the subjects or the key" for a release, and again for its rollback.
func TestSubjectsChangeUnderTheSameName(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		before := Config{Subjects: []string{"orders.*.new"}}
		after := Config{Subjects: []string{"orders.*.new", "orders.*.paid"}}
		admin := b.node("admin")
		member := b.join("a", before, nil)
		b.publish(5, 5)
		b.await(b.sent)

		for _, release := range []Config{after, before} {
			b.checkRefusal(release)
			time.Sleep(time.Second)
			release.Start.At = time.Now()
			member.stop()
			b.publish(5, 5)
			natstest.Check(t, DeleteGroup(t.Context(), admin, Config{Group: "g"}))
			member = b.join("a", release, nil)
			b.await(b.sent)
		}

		member.stop()
		if b.repeats != 0 {
			t.Errorf("%d messages were handled again, want 0", b.repeats)
		}
	})
}
