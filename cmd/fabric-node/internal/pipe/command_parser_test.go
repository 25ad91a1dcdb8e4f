package pipe

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// A line is understood as a whole, or refused with the reason.
func TestParseCommand(t *testing.T) {
	for _, tt := range []struct{ line, want string }{
		{`{"op":"send","to":"a","data":"x"}`, ""},
		{`{"op":"send","to":"a"}`, ""},
		{`{"op":"send","to":"a","data":null,"mode":"reliable","id":"é"}`, ""},
		{`{"op":"send","to":"a","data_base64":"/wA="}`, ""},
		{`{"op":"send","to":"a","data":"\ud83d\ude00\ufffd"}`, ""},
		{`{"op":"put","name":"boss","key":"k"}`, ""},
		{`{"op":"put","group":"g","index":0,"key":"k"}`, ""},
		{"\uFEFF" + `{"op":"members"}`, ""},
		{"\xff\xfe{\x00", `the line is UTF-16: write UTF-8`},
		{`hello`, `the line is not valid JSON: invalid character 'h' looking for beginning of value`},
		{`{"op":"members"} {}`, `the line is not valid JSON: invalid character '{' after top-level value`},
		{`{"op":"members",}`, `the line is not valid JSON`},
		{`{"op":"members"`, `the line is not valid JSON`},
		{`{"op":"send","to":"a","data":7}`, `"data" cannot be a number`},
		{`{"op":"send","to":"a","data":[7]}`, `"data" cannot be a array`},
		{`{"op":"send","to":"a","Data":"x"}`, `"send" has no "Data"`},
		{`{"op":"stopped","re":1.5}`, `"re" cannot be a number 1.5`},
		{`{"op":"send","to":"a","data":"","data_base64":""}`, `"data" and "data_base64" exclude each other`},
		{`null`, `the line is not a JSON object`},
		{`[1]`, `the line is not a JSON object`},
		{`{}`, `the line has no "op": choose acquire, broadcast, campaign, consume,`},
		{`{"op":"fly"}`, `there is no "op": "fly": choose acquire, broadcast,`},
		{`{"op":7}`, `there is no "op": 7: choose`},
		{`{"op":"send"}`, `"send" needs "to"`},
		{`{"op":"send","to":null}`, `"send" needs "to"`},
		{`{"op":"request"}`, `"request" needs "to" or "service"`},
		{`{"op":"put","name":"boss"}`, `"put" needs "key"`},
		{`{"op":"put","group":"g","index":null,"key":"k"}`, `"put" needs "index"`},
		{`{"op":"send","to":"a","dta":"x"}`, `"send" has no "dta"; did you mean "data"?`},
		{`{"op":"send","to":"a","workers":1}`, `"send" has no "workers"`},
		{`{"op":"stopped","re":"4"}`, `"re" cannot be a string`},
		{`{"op":"stopped","re":-4}`, `"re" cannot be a number -4`},
		{`{"op":"send","to":"a","id":{}}`, `"id" must be a number or a string`},
		{`{"op":"send","to":"a","data":"x","data_base64":"eA=="}`, `"data" and "data_base64" exclude each other`},
		{`{"op":"send","to":"a","data_base64":"?"}`, `"data_base64": illegal base64 data at input byte 0`},
		{"{\"op\":\"send\",\"to\":\"a\",\"data\":\"\xff\"}", `the line is not UTF-8: send binary data as data_base64`},
		{`{"op":"send","to":"a","data":"a\udcff"}`, `"data" has half of a surrogate pair: send binary data as data_base64`},
		{`{"op":"send","to":"a","data":"\ud83dx"}`, `"data" has half of a surrogate pair`},
		{`{"op":"send","to":"a","header":{"k":["v","\ud83d\ude00"]}}`, ""},
		{`{"op":"send","to":"a","header":{"k":"v","unset":null}}`, ""},
		{`{"op":"send","to":"a","header":null}`, ""},
		{`{"op":"send","to":"a","header":{"k":1}}`, `"header" must map each name to a string or a list`},
		{`{"op":"send","to":"a","header":{"k":[1]}}`, `"header" must map each name to a string or a list`},
		{`{"op":"send","to":"a","header":"k"}`, `"header" must map each name to a string or a list`},
		{`{"op":"send","to":"a","header":{"k":"\udcff"}}`, `"header" has half of a surrogate pair`},
		{`{"op":"send","to":"a","header":{"k":["\udcff"]}}`, `"header" has half of a surrogate pair`},
	} {
		_, do, err := newCommandParser().parse([]byte(tt.line))
		switch {
		case tt.want == "" && (err != nil || do == nil):
			t.Errorf("%s is refused: %v", tt.line, err)
		case tt.want != "" && (err == nil || !strings.HasPrefix(err.Error(), tt.want)):
			t.Errorf("%s: got %v, want %s", tt.line, err, tt.want)
		case tt.want != "" && exit.Code(err) != exit.Usage:
			t.Errorf("%s: exit code %d, want %d", tt.line, exit.Code(err), exit.Usage)
		}
	}
	for _, line := range []string{`{"id":7}`, `{"id":7,"op":"fly"}`, `{"id":7,"op":"send"}`, `{"id":7,"op":"stopped","re":"x"}`} {
		if cmd, _, err := newCommandParser().parse([]byte(line)); err == nil || cmd.ID != "7" {
			t.Errorf("%s: got the id %q, %v; want 7 and an error", line, cmd.ID, err)
		}
	}
}

// One parser reads all lines, and the reader reuses the memory of each line for the next.
func TestParsedCommandsKeepTheirValues(t *testing.T) {
	parser := newCommandParser()
	for _, tt := range []struct {
		line string
		want command
	}{
		{`{"op":"send","id":"x","to":"a","data":"hi"}`, command{Op: "send", ID: `"x"`, To: "a", Data: lineText("hi")}},
		{`{"op":"send","to":"a"}`, command{Op: "send", To: "a"}},
		{`{"op":"send","to":"a","data":""}`, command{Op: "send", To: "a", Data: lineText{}}},
		{`{"op":"send","to":"a","data_base64":"\/wA="}`, command{Op: "send", To: "a", Data: lineText{0xff, 0}}},
		{` { "\u006fp" : "s\u0065nd", "to":"\u0061", "data":"\"\n" } `, command{Op: "send", To: "a", Data: lineText("\"\n")}},
		{`{"op":"send","to":"a","to":"b","unknown":null}`, command{Op: "send", To: "b"}},
		{`{"op":"done","re":18446744073709551615,"postpone_ms":1.5}`, command{Op: "done", Re: 1<<64 - 1, PostponeMS: new(1.5)}},
		{`{"op":"release","lock":""}`, command{Op: "release", hasLock: true}},
	} {
		line := []byte(tt.line)
		got, _, err := parser.parse(line)
		clear(line)

		tt.want.size = len(line)
		tt.want.hasOp = true
		if err != nil || !reflect.DeepEqual(*got, tt.want) {
			t.Errorf("%s: got %+v, %v; want %+v", tt.line, *got, err, tt.want)
		}
	}
}

func TestParsingASendAllocatesOnlyItsCommandAndValues(t *testing.T) {
	parser, line := newCommandParser(), []byte(`{"op":"send","to":"web-1","data":"hello"}`)
	if got := testing.AllocsPerRun(100, func() { parser.parse(line) }); got > 3 {
		t.Errorf("got %v allocations, want at most 3", got)
	}
}

// No line that a program writes makes fabric-node panic. An accepted line names a known operation,
// and has the fields that package encoding/json finds.
func FuzzParseCommand(f *testing.F) {
	f.Add(`{"op":"send","to":"a","data":"\ud83d"}`)
	f.Add(`{"op":"send","to":"\u0061","data":"a\tb","data":"c"}`)
	f.Add(`{"op":"join","group":"g","workers":2,"id":1}`)
	parser := newCommandParser()
	f.Fuzz(func(t *testing.T, line string) {
		cmd, do, err := parser.parse([]byte(line))
		if err != nil {
			return
		}
		if do == nil || Forms[cmd.Op] == nil {
			t.Fatalf("%q is understood as %+v", line, cmd)
		}

		var fields map[string]json.RawMessage
		if err := json.Unmarshal([]byte(strings.TrimPrefix(line, "\uFEFF")), &fields); err != nil {
			t.Fatalf("%q is accepted, but is no JSON object: %v", line, err)
		}
		var to, data string
		json.Unmarshal(fields["to"], &to)
		json.Unmarshal(fields["data"], &data)
		if string(cmd.To) != to {
			t.Errorf("%q: got the receiver %q, want %q", line, cmd.To, to)
		}
		if fields["data_base64"] == nil && !bytes.Equal(cmd.Data, []byte(data)) {
			t.Errorf("%q: got the data %q, want %q", line, cmd.Data, data)
		}
	})
}
