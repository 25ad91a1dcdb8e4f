package pipe

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// A commandParser turns lines into commands. It is not safe for concurrent use.
type commandParser struct {
	forms  map[string][]parsedForm // by operation
	fields lineFields              // of the current line
}

// A parsedForm is a commandForm whose lists of fields have been split.
type parsedForm struct {
	op       string
	handler  func(*bridge, *command)
	required []string
	allowed  []string       // all names that a line may have
	decoded  []commandField // the allowed fields that decodeField handles
}

// A commandField is a field of a line, with the index of its field in command.
type commandField struct {
	name  string
	index int
}

func newCommandParser() *commandParser {
	p := &commandParser{forms: map[string][]parsedForm{}}
	for op, forms := range Forms {
		for _, f := range forms {
			p.forms[op] = append(p.forms[op], parseForm(op, f))
		}
	}
	return p
}

func parseForm(op string, f commandForm) parsedForm {
	form := parsedForm{op: op, handler: f.handler, required: strings.Fields(f.Required)}
	form.allowed = append(strings.Fields(f.Optional), "op", "id")
	if slices.Contains(form.allowed, "data") {
		form.allowed = append(form.allowed, "data_base64")
	}
	form.allowed = append(form.allowed, form.required...)

	for field := range reflect.TypeFor[command]().Fields() {
		name := field.Tag.Get("json")
		if name != "op" && slices.Contains(form.allowed, name) {
			form.decoded = append(form.decoded, commandField{name: name, index: field.Index[0]})
		}
	}
	return form
}

// parse returns the command of a line with its handler. The command shares no memory with the line.
// After an error, cmd still has the id if that could be read.
func (p *commandParser) parse(line []byte) (cmd *command, do func(*bridge, *command), err error) {
	defer p.fields.clear()
	cmd = &command{size: len(line)}
	if err := p.splitLine(line); err != nil {
		return cmd, nil, err
	}

	op := p.fields.get("op")
	cmd.hasOp = op != nil
	if id := p.fields.get("id"); id != nil {
		if id[0] == '{' || id[0] == '[' {
			return cmd, nil, exit.Usagef(`"id" must be a number or a string`)
		}
		cmd.ID = lineID(id)
	}

	forms, err := p.formsOf(op)
	if err != nil {
		return cmd, nil, err
	}
	cmd.Op = forms[0].op
	form, err := p.matchForm(forms)
	if err != nil {
		return cmd, nil, err
	}

	if err := p.decodeFields(cmd, form); err != nil {
		return cmd, nil, err
	}
	if err := p.checkValues(cmd); err != nil {
		return cmd, nil, err
	}
	return cmd, form.handler, cmd.decodeBase64()
}

// splitLine sets p.fields, or returns why line is not a JSON object.
func (p *commandParser) splitLine(line []byte) error {
	line = bytes.TrimPrefix(line, []byte("\uFEFF")) // Windows programs start their output with a byte order mark
	switch {
	case bytes.HasPrefix(line, []byte("\xff\xfe")):
		return exit.Usagef("the line is UTF-16: write UTF-8")
	case !utf8.Valid(line):
		return exit.Usagef("the line is not UTF-8: send binary data as data_base64")
	case p.fields.split(line):
		return nil
	}

	if err := json.Unmarshal(line, new(json.RawMessage)); err != nil {
		return exit.Usagef("the line is not valid JSON: %w", err)
	}
	return exit.Usagef("the line is not a JSON object")
}

// formsOf returns the forms of the operation that the field "op" names. op is nil if there is none.
func (p *commandParser) formsOf(op jsontext.Value) ([]parsedForm, error) {
	if op == nil {
		return nil, exit.Usagef(`the line has no "op": choose %s`, sortedKeys(Forms))
	}
	if op[0] == '"' {
		if forms := p.forms[string(unquote(op))]; forms != nil {
			return forms, nil
		}
	}
	return nil, exit.Usagef(`there is no "op": %s: choose %s`, op, sortedKeys(Forms))
}

func sortedKeys[T any](m map[string]T) string {
	return strings.Join(slices.Sorted(maps.Keys(m)), ", ")
}

// matchForm returns the form that matches the fields of the line.
func (p *commandParser) matchForm(forms []parsedForm) (*parsedForm, error) {
	for i := range forms {
		if form := &forms[i]; len(form.required) == 0 || p.fields.get(form.required[0]) != nil {
			return form, p.checkNames(form)
		}
	}

	var first []string
	for _, form := range forms {
		first = append(first, fmt.Sprintf("%q", form.required[0]))
	}
	return nil, exit.Usagef("%q needs %s", forms[0].op, strings.Join(first, " or "))
}

// checkNames checks that the line has all required fields of form, and no unknown ones.
func (p *commandParser) checkNames(form *parsedForm) error {
	for _, name := range form.required {
		if p.fields.get(name) == nil {
			return p.missingField(form.op, name)
		}
	}

	for _, f := range p.fields.all {
		if isNull(f.value) || slices.Contains(form.allowed, string(f.name)) {
			continue
		}
		if near := cli.Nearest(string(f.name), form.allowed); near != "" {
			return exit.Usagef("%q has no %q; did you mean %q?", form.op, f.name, near)
		}
		return exit.Usagef("%q has no %q", form.op, f.name)
	}
	return nil
}

func (p *commandParser) missingField(op, name string) error {
	stream := p.fields.get("stream")
	if op == "consume" && name == "group" && stream != nil {
		// Two programs in one group would each get a part of the messages.
		return exit.Usagef(`"consume" needs "group": give each program a group of its own; `+
			`if this one has run without it before, continue its work with "group":%s`, stream)
	}
	return exit.Usagef("%q needs %q", op, name)
}

// decodeFields sets the fields of cmd, except for the operation and the id.
func (p *commandParser) decodeFields(cmd *command, form *parsedForm) error {
	cmd.hasLock = p.fields.get("lock") != nil
	for _, f := range form.decoded {
		value := p.fields.get(f.name)
		if value == nil {
			continue
		}
		if err := decodeField(f.name, value, reflect.ValueOf(cmd).Elem().Field(f.index)); err != nil {
			return err
		}
	}
	return nil
}

// decodeField stores value in target. Strings and event numbers, which nearly every line has, do
// not go through json.Unmarshal, because that would check their syntax again.
func decodeField(name string, value jsontext.Value, target reflect.Value) error {
	switch {
	case target.Kind() == reflect.String && value[0] == '"':
		target.SetString(string(unquote(value)))
		return nil
	case target.Type() == reflect.TypeFor[lineText]() && value[0] == '"':
		text, exact := unquoteCopy(value)
		if !exact {
			return exit.Usagef("%q has half of a surrogate pair: send binary data as data_base64", name)
		}
		target.SetBytes(text)
		return nil
	case target.Kind() == reflect.Uint64:
		if n, err := strconv.ParseUint(string(value), 10, 64); err == nil {
			target.SetUint(n)
			return nil
		}
	}

	err := json.Unmarshal(value, target.Addr().Interface())
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return exit.Usagef("%q cannot be a %s", name, e.Value)
	}
	if err != nil {
		return exit.Usagef("%w", err)
	}
	return nil
}

// checkValues refuses the values that have the right type, and are likely mistakes.
func (p *commandParser) checkValues(cmd *command) error {
	if hasLoneSurrogate(p.fields.get("header")) {
		return exit.Usagef(`"header" has half of a surrogate pair: its values must be UTF-8`)
	}
	// An exception without text looks like a program that writes "" for each success. The event
	// stays unanswered, so its work is neither lost nor repeated.
	if cmd.Error == "" && p.fields.get("error") != nil {
		return exit.Usagef(`"error" is empty: answer again, with a text for a failure, or without the field for a success`)
	}
	// JavaScript writes a delay of NaN as null, which must not mark the message as handled.
	if cmd.Op == opDone && cmd.Error == "" && isNull(p.fields.find("postpone_ms")) {
		return exit.Usagef(`"postpone_ms" is null: answer again, with a number for a delay, or without the field for a success`)
	}
	if cmd.Group == "" && p.fields.get("group") != nil {
		return exit.Usagef(`"group" is empty: give the group a name`)
	}
	return nil
}

// decodeBase64 sets cmd.Data if the line has "data_base64".
func (cmd *command) decodeBase64() error {
	if cmd.DataBase64 == nil {
		return nil
	}
	if cmd.Data != nil {
		return exit.Usagef(`"data" and "data_base64" exclude each other`)
	}

	data, err := base64.StdEncoding.AppendDecode([]byte{}, cmd.DataBase64)
	if err != nil {
		return exit.Usagef(`"data_base64": %w`, err)
	}
	cmd.Data = data
	cmd.DataBase64 = nil
	return nil
}

// hasLoneSurrogate reports whether a JSON string escapes only one half of a surrogate pair, which decoding
// would turn into U+FFFD. Python writes bytes that it could not decode in this way.
func hasLoneSurrogate(text []byte) bool {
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
