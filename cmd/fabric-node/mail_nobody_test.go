package main

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Mail that nobody will fetch is a problem, even if its receiver runs. What doctor stores to test the stream is no mail.
func TestMailThatNobodyFetches(t *testing.T) {
	s, js := shopStreams(t)
	joinShop(t, strings.Replace(s.URL(), "nats://", "nats://u:p@", 1), "web-2")
	for _, to := range []string{"web-2", "stokc", "_"} {
		natstest.Must(js.Publish(t.Context(), "fab.shop.production.d."+to+".web-1", nil))(t)
	}
	if _, out, errs := runCLI(t, "mail", "-k", "shop"); strings.Contains(out, "_") || !strings.Contains(errs, "2 messages waiting") {
		t.Errorf("mail printed\n%s%s", out, errs)
	}
	_, out, _ := runCLI(t, "status", "-k", "shop", "-o", "json")
	for _, want := range []string{"web-2, which has no mailbox: 1", "stokc, which is not here: 1", "--remove-mailbox stokc -k shop"} {
		if !strings.Contains(out, want) {
			t.Errorf("status lacks %q:\n%s", want, out)
		}
	}
}
