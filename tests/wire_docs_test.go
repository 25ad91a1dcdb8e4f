package tests

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/token"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestWireIsDocumented checks that docs/internals/wire-format.md has every kind of message and every field
// of the bucket's records.
func TestWireIsDocumented(t *testing.T) {
	page := read(t, "docs/internals/wire-format.md")
	grammar := regexp.MustCompile(`(?s)    announcement = .*?\n\n`).FindString(page)
	kinds, fields := 0, 0
	for _, f := range goFiles(t) {
		if f.test() {
			continue
		}
		for _, letter := range kindsOf(f.ast) {
			kinds++
			// As a tag by itself, or as one in a reply subject.
			if !regexp.MustCompile("`" + regexp.QuoteMeta(letter) + "`|\\." + regexp.QuoteMeta(letter) + "(<|\\.)").MatchString(page) {
				t.Errorf("docs/internals/wire-format.md does not have messages of kind %q (%s)", letter, f.name)
			}
		}
		if strings.HasPrefix(f.name, "cmd/") || strings.HasPrefix(f.name, "consume/") {
			continue // their objects with a key are output, and no records of the bucket
		}
		for _, field := range recordFields(f.ast) {
			fields++
			if !strings.Contains(page, "`"+field+"`") && !regexp.MustCompile(`\b`+field+`\b`).MatchString(grammar) {
				t.Errorf("docs/internals/wire-format.md does not have the field %q (%s)", field, f.name)
			}
		}
	}
	if kinds < 20 || fields < 60 {
		t.Errorf("%d kinds and %d fields found in the code; are they still looked for where they are?", kinds, fields)
	}
}

// kindsOf returns the letters of the constants that are a kind of message.
func kindsOf(f *ast.File) (letters []string) {
	for _, spec := range inspect[*ast.ValueSpec](f) {
		if typ, ok := spec.Type.(*ast.Ident); !ok || !strings.EqualFold(typ.Name, "kind") || len(spec.Values) != 1 {
			continue
		}
		if lit, ok := spec.Values[0].(*ast.BasicLit); ok && lit.Kind == token.CHAR {
			letters = append(letters, must(strconv.Unquote(lit.Value)))
		}
	}
	return letters
}

// recordFields returns the names of the JSON fields of the records that a file defines: of
// structs with a field "key", and of those that a view is made of.
func recordFields(f *ast.File) (fields []string) {
	parts := []string{"Member", "Ask", "Given", "Departure"}
	for typ, st := range structs(f) {
		var found []string
		for _, field := range st.Fields.List {
			if field.Tag == nil {
				continue
			}
			name, _, _ := strings.Cut(reflect.StructTag(must(strconv.Unquote(field.Tag.Value))).Get("json"), ",")
			if name != "" && name != "-" {
				found = append(found, name)
			}
		}
		if slices.Contains(found, "key") || f.Name.Name == "roster" && slices.Contains(parts, typ) {
			fields = append(fields, found...)
		}
	}
	return fields
}

// wireExamples returns the records that docs/internals/wire-format.md shows, by key. The fabric must take each for its own.
func wireExamples(t *testing.T) map[string]string {
	t.Helper()
	all := blocks(read(t, "docs/internals/wire-format.md"))
	examples := map[string]string{}
	for line := range strings.Lines(all[slices.IndexFunc(all, func(b block) bool { return b.lang == "json" })].text) {
		var r struct{ Key string }
		err := json.Unmarshal([]byte(line), &r)
		if err == nil {
			err = lease.Verify(kv.Entry{Key: r.Key, Value: []byte(line)})
		}
		if err != nil {
			t.Errorf("%s: %v", line, err)
		}
		examples[r.Key] = line
	}
	return examples
}

// TestSmallestMember follows the steps of docs/internals/wire-format.md with a plain client and the records of that page.
func TestSmallestMember(t *testing.T) {
	t.Parallel()
	examples := wireExamples(t)
	s := natstest.Start(t)
	other := join(t, s.URL(), "other", withLease(fabric.DefaultLease))
	nc := s.Connect()
	inbox := natstest.Must(nc.SubscribeSync("fab.t.production.u.a.*"))(t)
	const prefix = "$KV.fab_t_production."
	write := func(key, record string, guard uint64) (revision uint64, code int) {
		t.Helper()
		m := &nats.Msg{Subject: prefix + key, Data: []byte(record), Header: nats.Header{}}
		m.Header.Set("Nats-Expected-Last-Subject-Sequence", fmt.Sprint(guard))
		if key == "s.a" {
			m.Header.Set("Nats-Expected-Last-Subject-Sequence-Subject", prefix+"c.p.a")
			m.Header.Set("Nats-TTL", "60")
		}
		var ack struct {
			Seq   uint64
			Error struct {
				Code int `json:"err_code"`
			}
		}
		requestJSON(t, nc, m, &ack)
		return ack.Seq, ack.Error.Code
	}

	inc, _ := write("c.p.a", examples["c.p.a"], 0)
	session := strings.Replace(examples["s.a"], "1017", fmt.Sprint(inc), 1)
	if _, code := write("s.a", session, inc); code != 0 {
		t.Fatalf("the session is refused with %d", code)
	}
	natstest.Must(other.AwaitMembers(natstest.Within(t, waitTimeout), 2))(t)
	natstest.Check(t, other.Send(t.Context(), "a", []byte("hello")))
	if m, err := inbox.NextMsg(waitTimeout); err != nil || string(m.Data) != "hello" {
		t.Fatalf("the member receives %v, %v; want hello", m, err)
	}

	left := strings.Replace(examples["c.p.a"], `"held"`, fmt.Sprintf(`"left","inc":%d`, inc), 1)
	if _, code := write("c.p.a", left, inc); code != 0 {
		t.Fatalf("leaving is refused with %d", code)
	}
	if _, code := write("s.a", session, inc); code != 10071 {
		t.Errorf("a renewal after the end has the code %d, want 10071", code)
	}
	awaitView(t, other, hasMembers(1))
}
