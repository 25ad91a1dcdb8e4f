package typed_test

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"math/big"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

type (
	money    struct{ cents int }
	exported struct{ ID int }
	textCode struct{ text string }
	v2Code   struct{ text string }
	Amounts  struct{ Total big.Int }
	chain    struct {
		Next  *chain
		Extra any
	}
)

func (c textCode) MarshalText() ([]byte, error) { return []byte(c.text), nil }

func (c v2Code) MarshalJSONTo(e *jsontext.Encoder) error {
	return e.WriteToken(jsontext.String(c.text))
}

// A recordingSender keeps the data of the messages that it is given.
type recordingSender struct {
	typed.Sender
	sent []string
}

func (s *recordingSender) SendMsg(_ context.Context, m *fabric.Message) error {
	s.sent = append(s.sent, string(m.Data))
	return nil
}

func checkRefused[T any](t *testing.T, v T, want string) {
	t.Helper()
	var s recordingSender
	err := typed.Send(t.Context(), &s, "b", v)
	if !errors.Is(err, typed.ErrEncode) || !strings.Contains(err.Error(), want) {
		t.Errorf("Send of %T = %v, want ErrEncode with %q", v, err, want)
	}
	if len(s.sent) > 0 {
		t.Errorf("Send of %T has sent %q, want nothing", v, s.sent)
	}
}

func checkSent[T any](t *testing.T, v T, want string) {
	t.Helper()
	var s recordingSender
	if err := typed.Send(t.Context(), &s, "b", v); err != nil || s.sent[0] != want {
		t.Errorf("Send of %T = %v with the data %q, want %s", v, err, s.sent, want)
	}
}

func TestValueThatWouldArriveEmptyIsRefused(t *testing.T) {
	const hidden = "typed_test.money would arrive empty, because JSON skips unexported fields"
	checkRefused(t, money{7}, hidden)
	checkRefused(t, &money{7}, hidden)
	checkRefused(t, []money{{7}}, hidden)
	checkRefused(t, map[string][1]*money{"a": {{7}}}, hidden)
	checkRefused(t, struct{ Price money }{money{7}}, "field Price: "+hidden)
	checkRefused(t, struct{ *money }{&money{7}}, "JSON skips unexported fields")
	checkRefused(t, struct {
		Cache int `json:"-"`
		id    int
	}{id: 7}, "JSON skips unexported fields")

	// Only the value shows what an interface holds.
	checkRefused(t, map[string]any{"a": 1, "b": []any{money{7}}}, hidden)
	checkRefused(t, chain{Next: &chain{Extra: &money{7}}}, hidden)

	// JSON ignores a marshaler with a pointer receiver where the value has no address.
	checkRefused(t, map[string]big.Int{"a": *big.NewInt(7)}, "use *big.Int there")
	checkRefused(t, map[string]Amounts{"a": {}}, "use *big.Int there")
	checkRefused(t, []any{*big.NewInt(7)}, "use *big.Int there")
}

func TestValueWithHarmlessHiddenFieldsIsSent(t *testing.T) {
	checkSent(t, struct{}{}, `{}`)
	checkSent(t, map[string]struct{}{"a": {}}, `{"a":{}}`)
	checkSent(t, struct{ _ int }{}, `{}`)
	checkSent(t, struct{ exported }{exported{7}}, `{"ID":7}`)
	checkSent(t, struct{ *chain }{}, `{}`)
	checkSent(t, chain{Next: &chain{Extra: exported{7}}}, `{"Next":{"Next":null,"Extra":{"ID":7}},"Extra":null}`)

	// A cache, a lock or a skipped field is not meant to arrive.
	checkSent(t, &struct {
		sync.Mutex
		Guard sync.RWMutex
		Local money `json:"-"`
		ID    int
		cache money
	}{ID: 7, cache: money{1}}, `{"Guard":{},"ID":7}`)

	type priced struct{ Price money }
	checkSent(t, struct {
		priced
		Cents int `json:"Price"`
	}{priced{money{7}}, 7}, `{"Price":7}`)

	checkSent(t, time.Unix(0, 0).UTC(), `"1970-01-01T00:00:00Z"`)
	checkSent(t, map[string]textCode{"a": {"x"}}, `{"a":"x"}`)
	checkSent(t, v2Code{"x"}, `"x"`)
	checkSent(t, []big.Int{*big.NewInt(7)}, `[7]`)
	checkSent(t, map[string]*big.Int{"a": big.NewInt(7)}, `{"a":7}`)
	checkSent(t, map[string]struct{ *Amounts }{"a": {&Amounts{}}}, `{"a":{"Total":0}}`)
}

func TestURLIsRefusedOnlyWithALogin(t *testing.T) {
	type page struct{ URL *url.URL }
	var s recordingSender
	if err := typed.Send(t.Context(), &s, "b", page{&url.URL{Scheme: "https", Host: "example.com"}}); err != nil {
		t.Errorf("Send of a URL without a login = %v, want nil", err)
	}

	checkRefused(t, page{&url.URL{User: url.User("name")}}, "url.Userinfo would arrive empty")
}

func TestReplyThatWouldArriveEmptyIsRefused(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a"), join(t, s, "b")
		x := typed.NewMux(typed.Config{})
		natstest.Check(t, typed.HandleCall(x, func(context.Context, *typed.Message[int]) (money, error) { return money{7}, nil }))
		serve(t, b, x)

		got, err := typed.Call[int, money](t.Context(), a, "b", 1)
		if !errors.Is(err, typed.ErrEncode) {
			t.Errorf("Call = %+v, %v, want ErrEncode", got, err)
		}
	})
}
