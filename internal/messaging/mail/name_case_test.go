package mail

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestNamesThatDifferOnlyInCase(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx := natstest.Within(t, time.Minute)
		store := func(name string) *Store {
			return New(s.Connect(), Config{
				Name: kv.Name(name, "e"), Mail: name + ".m.*.*", Dead: name + ".x.*.*",
				Replicas: 1, Bytes: 1 << 20, Quota: 10, Age: Window, Logger: natstest.Logger(t, name),
			})
		}
		box := func(pid string) Box { return Box{PID: pid, Subjects: "shop.m." + names.WritePID(pid) + ".*"} }
		check := func(call string, err error, existing string) {
			got, refused := errors.AsType[*kv.CaseError](err)
			if !refused || got.Existing != existing || ctx.Err() != nil {
				t.Errorf("%s = %v, want an error at once that names %s", call, err, existing)
			}
		}

		shop := store("shop")
		natstest.Check(t, shop.Open(ctx, true))
		natstest.Must(shop.Mailbox(ctx, box("web-1.eu"), true))(t)
		natstest.Check(t, shop.CheckNewMailboxes(ctx, "web-1.eu", "web-2", "web-2"))

		check("Open", store("Shop").Open(ctx, true), "shop/e")
		check("CheckNewMailboxes", shop.CheckNewMailboxes(ctx, "Web-1.eu"), "web-1.eu")
		check("CheckNewMailboxes of a pair", shop.CheckNewMailboxes(ctx, "web-2", "Web-2"), "web-2")
		_, err := shop.Mailbox(ctx, box("WEB-1.eu"), true)
		check("Mailbox", err, "web-1.eu")
	})
}
