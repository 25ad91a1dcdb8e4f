package pipe

import (
	"bytes"
	"encoding/json/jsontext"
)

// A lineField is one field of a line. Its value is valid JSON, and has not been decoded yet.
type lineField struct {
	name  []byte
	value jsontext.Value
}

// lineFields holds the fields of one line at a time. Splitting a line is the only pass that checks
// its syntax. The fields share the memory of the line.
type lineFields struct {
	all []lineField // in the order of the line

	// These are kept only to save allocations.
	input   bytes.Buffer
	decoder jsontext.Decoder
}

// lenientSyntax accepts the same lines as package encoding/json.
var lenientSyntax = []jsontext.Options{jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)}

// maxKeptFields bounds the list of fields that is reused for the next line.
const maxKeptFields = 64

// split sets the fields to those of line. It returns false if line is not exactly one JSON object.
func (l *lineFields) split(line []byte) bool {
	l.input = *bytes.NewBuffer(line) // the decoder reads a Buffer in place
	l.decoder.Reset(&l.input, lenientSyntax...)
	if token, err := l.decoder.ReadToken(); err != nil || token.Kind() != '{' {
		return false
	}

	for l.decoder.PeekKind() == '"' {
		name, nameOK := l.nextValue(line)
		value, valueOK := l.nextValue(line)
		if !nameOK || !valueOK {
			return false
		}
		l.all = append(l.all, lineField{name: unquote(name), value: value})
	}

	if _, err := l.decoder.ReadToken(); err != nil {
		return false
	}
	return len(bytes.TrimLeft(line[l.decoder.InputOffset():], " \t\r\n")) == 0
}

// nextValue returns the next name or value as a part of line, because the decoder's own result is
// valid only until its next call.
func (l *lineFields) nextValue(line []byte) (jsontext.Value, bool) {
	value, err := l.decoder.ReadValue()
	if err != nil {
		return nil, false
	}
	end := int(l.decoder.InputOffset())
	return line[end-len(value) : end], true
}

// clear forgets the line, so that a long line does not stay in memory. It must follow each split.
func (l *lineFields) clear() {
	clear(l.all)
	l.all = l.all[:0]
	if cap(l.all) > maxKeptFields {
		l.all = nil
	}
	l.input = bytes.Buffer{}
	l.decoder.Reset(&l.input)
}

// find returns the value of a field, or nil if the field is absent. If the line repeats a name, the
// last field counts.
func (l *lineFields) find(name string) jsontext.Value {
	var value jsontext.Value
	for i := range l.all {
		if f := &l.all[i]; string(f.name) == name {
			value = f.value
		}
	}
	return value
}

// get is find for a field whose value null means the same as its absence.
func (l *lineFields) get(name string) jsontext.Value {
	if value := l.find(name); !isNull(value) {
		return value
	}
	return nil
}

func isNull(value jsontext.Value) bool { return string(value) == "null" }

// unquote returns the text of a valid JSON string. The result may share the memory of quoted. Half
// of a surrogate pair becomes U+FFFD.
func unquote(quoted jsontext.Value) []byte {
	if !hasEscapes(quoted) {
		return quoted[1 : len(quoted)-1]
	}
	text, _ := unquoteCopy(quoted)
	return text
}

// unquoteCopy is unquote with a result in new memory. exact is false if a character was replaced.
func unquoteCopy(quoted jsontext.Value) (text []byte, exact bool) {
	if !hasEscapes(quoted) {
		return bytes.Clone(quoted[1 : len(quoted)-1]), true
	}
	text, err := jsontext.AppendUnquote(make([]byte, 0, len(quoted)), quoted)
	return text, err == nil
}

func hasEscapes(quoted jsontext.Value) bool { return bytes.IndexByte(quoted, '\\') >= 0 }
