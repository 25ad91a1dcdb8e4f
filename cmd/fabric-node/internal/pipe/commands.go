package pipe

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
)

// maxLine limits a line of a program. It is twice MaxInput, because all of the data may be escaped.
const maxLine = 2 * cli.MaxInput

// A lineID is a number or a text, as JSON. The result of a line carries the line's id.
type lineID string

// MarshalJSON returns the id exactly as the program wrote it.
func (id lineID) MarshalJSON() ([]byte, error) { return []byte(id), nil }

// An order is a line that the program writes.
type order struct {
	Op string `json:"op"`
	ID lineID `json:"-"`

	To         fabric.PID `json:"to"`
	Topic      string     `json:"topic"`
	Service    string     `json:"service"`
	Name       string     `json:"name"`  // the name of an election
	Group      string     `json:"group"` // the name of a balance group, or of a group that consumes a stream
	Re         uint64     `json:"re"`
	Data       *string    `json:"data"`
	DataBase64 *string    `json:"data_base64"`
	Mode       string     `json:"mode"`
	TimeoutMS  int        `json:"timeout_ms"`
	Error      string     `json:"error"`
	Key        string     `json:"key"`
	Index      int        `json:"index"`
	Workers    *int       `json:"workers"`
	Barrier    string     `json:"barrier"`
	Layout     string     `json:"layout"`
	Priority   int        `json:"priority"`
	Stream     string     `json:"stream"`
	KeyToken   int        `json:"key_token"`
	Attempts   int        `json:"attempts"`
	From       string     `json:"from"`
	DeadLetter string     `json:"dead_letter"`

	given map[string]json.RawMessage // the fields that the line has
	data  []byte
	size  int // of the line
}

// A form is one set of fields with which an operation can be written.
type form struct {
	Needs, May string // names of fields, separated by blanks
	do         func(*piper, *order)
}

// Forms lists the operations and their forms. A test compares it with docs/reference/pipe-protocol.md.
var Forms = map[string][]form{
	"send":      {{"to", "data mode", (*piper).send}},
	"broadcast": {{"", "data mode", (*piper).send}},
	"publish":   {{"topic", "data", (*piper).send}},
	"request":   {{"to", "data timeout_ms", (*piper).request}, {"service", "data timeout_ms", (*piper).request}},
	opReply:     {{"re", "data error", (*piper).reply}},
	opDone:      {{"re", "error", (*piper).done}},
	"campaign":  {{"name", "priority", (*piper).campaign}},
	"resign":    {{"name", "", (*piper).leave}},
	"join":      {{"group", "workers barrier layout", (*piper).joinGroup}, {"topic", "", (*piper).joinTopic}},
	"serve":     {{"service", "", (*piper).serve}},
	"consume":   {{"stream key_token", "group workers attempts from dead_letter", (*piper).consume}},
	"leave":     {{"stream", "group", (*piper).leave}, {"group", "", (*piper).leave}, {"topic", "", (*piper).leave}, {"service", "", (*piper).leave}},
	opStopped:   {{"re", "", (*piper).stopped}},
	"valid":     {{"name", "", (*piper).valid}, {"group", "", (*piper).valid}},
	"put":       {{"name key", "data", (*piper).put}, {"group index key", "data", (*piper).put}},
	"get":       {{"name key", "", (*piper).get}, {"group key", "", (*piper).get}},
	"members":   {{"", "", (*piper).members}},
	"watch":     {{"", "", (*piper).watch}},
}

// readOrder parses a line. If it fails, o still has the id of the line, if that could be read.
func readOrder(line []byte) (o *order, do func(*piper, *order), err error) {
	o = &order{size: len(line)}
	line = bytes.TrimPrefix(line, []byte("\uFEFF")) // programs of Windows begin their output with a byte-order mark
	if bytes.HasPrefix(line, []byte("\xff\xfe")) {
		return o, nil, exit.Usagef("the line is UTF-16: write UTF-8")
	}
	if !utf8.Valid(line) {
		return o, nil, exit.Usagef("the line is not UTF-8: write bytes that are no text as data_base64")
	}
	if err := json.Unmarshal(line, &o.given); err != nil || o.given == nil {
		if _, ok := errors.AsType[*json.SyntaxError](err); ok {
			return o, nil, exit.Usagef("the line is no JSON: %w", err)
		}
		return o, nil, exit.Usagef("the line is no JSON object")
	}
	maps.DeleteFunc(o.given, func(_ string, v json.RawMessage) bool { return string(v) == "null" })
	if id := o.given["id"]; len(id) > 0 && (id[0] == '{' || id[0] == '[') {
		return o, nil, exit.Usagef("\"id\" is to be a number or a text")
	} else if len(id) > 0 {
		o.ID = lineID(id)
	}
	if op := o.given["op"]; op == nil {
		return o, nil, exit.Usagef("the line has no \"op\": choose %s", among(Forms))
	} else if json.Unmarshal(op, &o.Op) != nil || Forms[o.Op] == nil {
		return o, nil, exit.Usagef("there is no \"op\": %s: choose %s", op, among(Forms))
	}
	f, err := o.form()
	if err != nil {
		return o, nil, err
	}
	if err := json.Unmarshal(line, o); err != nil {
		if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
			return o, nil, exit.Usagef("%q cannot be a %s", e.Field, e.Value)
		}
		return o, nil, exit.Usagef("%w", err)
	}
	return o, f.do, o.readData()
}

func among[T any](m map[string]T) string {
	return strings.Join(slices.Sorted(maps.Keys(m)), ", ")
}

// form returns the form that matches the fields of the line.
func (o *order) form() (*form, error) {
	all := Forms[o.Op]
	var first []string
	for i := range all {
		f := &all[i]
		needs := strings.Fields(f.Needs)
		if len(needs) == 0 || o.given[needs[0]] != nil {
			return f, o.fits(f)
		}
		first = append(first, fmt.Sprintf("%q", needs[0]))
	}
	return nil, exit.Usagef("%q needs %s", o.Op, strings.Join(first, " or "))
}

// fits checks that the line has all fields that f needs, and no field that f does not know.
func (o *order) fits(f *form) error {
	known := append(strings.Fields(f.May), "op", "id")
	if slices.Contains(known, "data") {
		known = append(known, "data_base64")
	}
	for _, name := range strings.Fields(f.Needs) {
		if o.given[name] == nil {
			return exit.Usagef("%q needs %q", o.Op, name)
		}
		known = append(known, name)
	}
	for _, name := range slices.Sorted(maps.Keys(o.given)) {
		if slices.Contains(known, name) {
			continue
		}
		if near := cli.Nearest(name, known); near != "" {
			return exit.Usagef("%q has no %q; did you mean %q?", o.Op, name, near)
		}
		return exit.Usagef("%q has no %q", o.Op, name)
	}
	return nil
}

func (o *order) readData() error {
	switch {
	case o.Data != nil && o.DataBase64 != nil:
		return exit.Usagef("\"data\" and \"data_base64\" exclude each other")
	case o.DataBase64 != nil:
		data, err := base64.StdEncoding.DecodeString(*o.DataBase64)
		if err != nil {
			return exit.Usagef("\"data_base64\": %w", err)
		}
		o.data = data
	case o.Data != nil:
		if strings.ContainsRune(*o.Data, utf8.RuneError) && halved(o.given["data"]) {
			return exit.Usagef("\"data\" has half of a surrogate pair: write bytes that are no text as data_base64")
		}
		o.data = []byte(*o.Data)
	}
	return nil
}

// halved reports whether a JSON text escapes only one half of a surrogate pair. Decoding would turn it into
// U+FFFD. Python writes bytes that it could not decode in this way.
func halved(text []byte) bool {
	for i := 0; i+1 < len(text); i++ {
		if text[i] != '\\' {
			continue
		}
		i++
		if text[i] != 'u' || i+4 >= len(text) || text[i+1]|0x20 != 'd' || text[i+2] < '8' {
			continue
		}
		low := text[i+2]|0x20 >= 'c' // 'c' to 'f': every digit is smaller
		pair := i+10 < len(text) && text[i+5] == '\\' && text[i+6] == 'u' && text[i+7]|0x20 == 'd' && text[i+8]|0x20 >= 'c'
		if low || !pair {
			return true
		}
		i += 10
	}
	return false
}

var errLong = fmt.Errorf("the line has more than %d MiB, which no NATS server takes: end each line with a line break", maxLine>>20)

// readLines yields the lines of r that are not empty. The last line may lack its line break. As soon as a line is
// longer than limit, readLines yields errLong, and skips the rest of that line.
func readLines(r *bufio.Reader, limit int) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		var parts [][]byte // a single slice that grows would need several times the memory
		for size := 0; ; {
			part, err := r.ReadSlice('\n')
			if size <= limit {
				parts, size = append(parts, bytes.Clone(part)), size+len(part)
				if size > limit {
					if parts = nil; !yield(nil, errLong) {
						return
					}
				}
			}
			if errors.Is(err, bufio.ErrBufferFull) {
				continue
			}
			line := bytes.TrimSpace(bytes.Join(parts, nil))
			parts, size = nil, 0
			if err != nil && !errors.Is(err, io.EOF) || len(line) > 0 && !yield(line, nil) || err != nil {
				return
			}
		}
	}
}
