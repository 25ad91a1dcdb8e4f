//go:build unix

package main

import (
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestPipeCarriesHeaders(t *testing.T) {
	t.Parallel()
	const traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
	const header = `"header":{"traceparent":["` + traceparent + `"]}`
	check := func(what string, got, want any) {
		t.Helper()
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	want := map[string]any{"traceparent": []any{traceparent}}

	url := natstest.Start(t).URL()
	b := startPipe(t, url, "-i", "b", "--mailbox")
	b.sendAndAwaitResult(`{"op":"serve","id":1,"service":"greet"}`)
	b.sendAndAwaitResult(`{"op":"join","id":2,"topic":"prices"}`)
	a := startPipe(t, url, "-i", "a")

	for _, op := range []string{
		`"op":"send","to":"b","mode":"standard"`, `"op":"send","to":"b","mode":"fast"`, `"op":"send","to":"b","mode":"acked"`,
		`"op":"send","to":"b","mode":"reliable"`, `"op":"send","to":"b","mode":"durable"`,
		`"op":"broadcast"`, `"op":"publish","topic":"prices"`,
	} {
		a.sendAndAwaitResult(`{%s,"id":1,%s}`, op, header)
		check(op, b.awaitLine(fields{"type": "message"})["header"], want)
	}

	for _, op := range []string{`"op":"request","to":"b"`, `"op":"request","service":"greet"`} {
		a.send(`{%s,"id":2,%s}`, op, header)
		request := b.awaitLine(fields{"type": "message"})
		check(op, request["header"], want)

		b.send(`{"op":"reply","re":%v,"data":"hello"}`, request["re"])
		check("the reply to "+op, a.awaitLine(fields{"type": "result", "id": 2})["data"], "hello")
	}

	a.send(`{"op":"send","to":"b","header":{"tracestate":"a=1,b=2","tenant":["x","y"]}}`)
	check("a string beside a list", b.awaitLine(fields{"type": "message"})["header"],
		map[string]any{"tracestate": []any{"a=1,b=2"}, "tenant": []any{"x", "y"}})

	a.send(`{"op":"send","to":"b","id":3,"header":{"Nats-Stream":["S"]}}`)
	refusal, _ := a.awaitLine(fields{"type": "result", "id": 3})["error"].(map[string]any)
	check("the code for a reserved header", refusal["code"], float64(exit.Usage))

	// The header of a plain client need not be UTF-8.
	plain := natstest.Dial(t, url)
	natstest.Check(t, plain.PublishMsg(&nats.Msg{Subject: "fab.shop.production.u.b.ext", Header: nats.Header{"k": {"\xff"}}}))
	message := b.awaitLine(fields{"type": "message", "from": "ext"})
	check("a binary header", message["header_base64"], map[string]any{"aw==": []any{"/w=="}})
}
