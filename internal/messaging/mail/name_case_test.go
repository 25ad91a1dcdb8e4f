package mail

import (
	"errors"
	"runtime"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestNamesThatDifferOnlyInCase(t *testing.T) {
	for _, os := range []string{"darwin", runtime.GOOS} {
		s, ctx := natstest.Start(t), natstest.Within(t, time.Minute)
		store := func(name string) *Store {
			st := New(s.Connect(), Config{
				Name: kv.Name(name, "e"), Mail: name + ".m.*.*", Dead: name + ".x.*.*",
				Replicas: 1, Bytes: 1 << 20, Quota: 10, Age: Window, Logger: natstest.Logger(t, name),
			})
			st.caseCheck.OS = os
			return st
		}
		box := func(pid string) Box { return Box{PID: pid, Subjects: "shop.m." + names.WritePID(pid) + ".*"} }
		check := func(call string, err error, existing string) {
			got, refused := errors.AsType[*kv.CaseError](err)
			if os != "darwin" && os != "windows" {
				natstest.Check(t, err)
			} else if !refused || got.Existing != existing || ctx.Err() != nil {
				t.Errorf("%s: %s = %v, want an error at once that names %s", os, call, err, existing)
			}
		}

		shop := store("shop")
		natstest.Check(t, shop.Open(ctx, true))
		natstest.Check(t, shop.CreateMailbox(ctx, box("web-1.eu")))
		natstest.Must(shop.Mailbox(ctx, box("web-1.eu"), true))(t)

		check("Open", store("Shop").Open(ctx, true), "shop/e")
		check("CreateMailbox", shop.CreateMailbox(ctx, box("Web-1.eu")), "web-1.eu")
		_, err := shop.Mailbox(ctx, box("WEB-1.eu"), true)
		check("Mailbox", err, "web-1.eu")
	}
}
