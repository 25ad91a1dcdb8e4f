package jsapi

import (
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

func TestDecode(t *testing.T) {
	tests := []struct {
		reply     string
		name      string
		code      jetstream.ErrorCode
		malformed bool
	}{
		{reply: `{"name":"orders"}`, name: "orders"},
		{reply: `{"name":"error"}`, name: "error"},
		{reply: `{"name":"orders","error":null}`, name: "orders"},
		{reply: `{"name":"orders","error":{"code":503,"err_code":10008}}`, name: "orders", code: Unavailable},
		{reply: `{"error":"text"}`, malformed: true},
		{reply: `{"name":`, malformed: true},
		{reply: ``, malformed: true},
	}
	for _, test := range tests {
		var got struct{ Name string }
		for _, v := range []any{&got, nil} {
			err := Decode([]byte(test.reply), v)

			var code jetstream.ErrorCode
			if e, ok := errors.AsType[*jetstream.APIError](err); ok {
				code = e.ErrorCode
			}
			if code != test.code {
				t.Errorf("Decode(%q, %T) has the code %d, want %d", test.reply, v, code, test.code)
			}
			if malformed := err != nil && code == 0; malformed != test.malformed {
				t.Errorf("Decode(%q, %T) = %v, want malformed: %t", test.reply, v, err, test.malformed)
			}
		}
		if got.Name != test.name {
			t.Errorf("Decode(%q) gave the name %q, want %q", test.reply, got.Name, test.name)
		}
	}
}

func TestHasCode(t *testing.T) {
	wrapped := fmt.Errorf("create: %w", &jetstream.APIError{ErrorCode: NoStorage})
	tests := []struct {
		err   error
		codes []jetstream.ErrorCode
		want  bool
	}{
		{wrapped, []jetstream.ErrorCode{ServerFull, NoStorage}, true},
		{wrapped, []jetstream.ErrorCode{ServerFull}, false},
		{errors.New("10047"), []jetstream.ErrorCode{NoStorage}, false},
		{nil, []jetstream.ErrorCode{NoStorage}, false},
	}
	for _, test := range tests {
		if got := HasCode(test.err, test.codes...); got != test.want {
			t.Errorf("HasCode(%v, %v) = %t, want %t", test.err, test.codes, got, test.want)
		}
	}
}
