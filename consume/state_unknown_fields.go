package consume

import (
	"bytes"
	"encoding/json/jsontext"
	"slices"
	"strings"
)

// anyElement stands for the index of a list's element in a path.
const anyElement = "*"

// An unknownField is a member of a stored state that the handler's type does not write back.
type unknownField struct {
	path  []string // as for consumerecord.Shape.At
	value jsontext.Value
}

// A fieldKeeper puts the unknown fields of a stored state back into the JSON of a handler's result.
//
// A field stays if it is at the top level, or in a part that the handler has not changed. A changed
// part may be another card or another address, which must not get the fields of the former one.
type fieldKeeper struct {
	dropped []unknownField // the fields that it could not keep
}

// keep returns after with the unknown fields that may stay. stored is the stored JSON at path,
// before is what the handler's type makes of stored, and after is the handler's result, or nil if
// the handler has removed that part.
func (k *fieldKeeper) keep(path []string, stored, before, after jsontext.Value) jsontext.Value {
	switch kind := stored.Kind(); {
	case bytes.Equal(stored, before):
		return after
	case bytes.Equal(before, after):
		return withDerivedFields(stored, before)
	case kind == '{' && before.Kind() == kind:
		return k.keepInObject(path, stored, before, after)
	case kind == '[' && before.Kind() == kind:
		return k.keepInList(path, stored, before, after)
	}
	return after
}

func (k *fieldKeeper) keepInObject(path []string, stored, before, after jsontext.Value) jsontext.Value {
	all, known, result := parseObject(stored), parseObject(before), parseObject(after)
	isObject := after.Kind() == '{'

	for _, name := range all.names {
		inner := append(slices.Clip(path), name)

		// Package json also reads a field under a name in another letter case.
		knownName, isKnown := known.find(name)
		if knownName != name && all.values[knownName] != nil {
			isKnown = false
		}
		if isKnown {
			if value := k.keep(inner, all.values[name], known.values[knownName], result.values[knownName]); value != nil {
				result.set(knownName, value)
			}
			continue
		}

		if _, overwritten := result.find(name); len(path) == 0 && isObject && !overwritten {
			result.set(name, all.values[name])
		} else {
			k.dropped = append(k.dropped, unknownField{path: inner, value: all.values[name]})
		}
	}

	if !isObject {
		return after
	}
	return result.encode()
}

// keepInList recognizes an element by its content, because elements move. If one of several equal
// elements is gone, nothing says which, so none of them keeps its unknown fields.
func (k *fieldKeeper) keepInList(path []string, stored, before, after jsontext.Value) jsontext.Value {
	all, known, result := parseList(stored), parseList(before), parseList(after)
	inner := append(slices.Clip(path), anyElement)
	knownAt, resultAt := indexesByContent(known), indexesByContent(result)

	for i := range min(len(all), len(known)) {
		then, now := knownAt[string(known[i])], resultAt[string(known[i])]
		if len(now) < len(then) {
			k.keep(inner, all[i], known[i], nil)
			continue
		}
		nth, _ := slices.BinarySearch(then, i)
		result[now[nth]] = withDerivedFields(all[i], known[i])
	}

	if after.Kind() != '[' {
		return after
	}
	return encodeList(result)
}

// withDerivedFields returns stored, with the fields that only known has. known is what the
// handler's type makes of stored. An unmarshaler may have derived such fields, as from a former
// name, and the program may delete that code once each key has had a message. Fields that look like
// zero count too, because {"a":{}} can be a set, and false can be the target of a pointer.
//
// A stored value stays even if known has another, because the type may not understand that value.
func withDerivedFields(stored, known jsontext.Value) jsontext.Value {
	changed := false
	switch kind := stored.Kind(); {
	case bytes.Equal(stored, known) || kind != known.Kind() || kind != '{' && kind != '[':
	case hasFieldsOf(newDecoder(stored), newDecoder(known)): // the usual case needs no copies
	case kind == '{':
		all, read := parseObject(stored), parseObject(known)
		for _, name := range read.names {
			value := read.values[name]
			storedName, isStored := all.find(name)
			if isStored {
				value = withDerivedFields(all.values[storedName], value)
			}
			changed = changed || !bytes.Equal(value, all.values[storedName])
			all.set(storedName, value)
		}
		if changed {
			return all.encode()
		}
	case kind == '[':
		all, read := parseList(stored), parseList(known)
		if len(all) != len(read) { // nothing says which elements belong together
			break
		}
		for i, element := range all {
			all[i] = withDerivedFields(element, read[i])
			changed = changed || !bytes.Equal(all[i], element)
		}
		if changed {
			return encodeList(all)
		}
	}
	return stored
}

// hasFieldsOf reads a value from each decoder. It reports whether the stored value has all fields
// of the known value, at every depth and in the same order. A false result leaves the decoders
// inside the values.
func hasFieldsOf(stored, known *jsontext.Decoder) bool {
	kind := known.PeekKind()
	if kind != stored.PeekKind() || kind != '{' && kind != '[' {
		return stored.SkipValue() == nil && known.SkipValue() == nil
	}

	// The JSON is valid, so reading a bracket cannot fail.
	_, _ = stored.ReadToken()
	_, _ = known.ReadToken()
	for !isAtEnd(known) {
		if kind == '{' {
			if name, err := known.ReadValue(); err != nil || !skipToMember(stored, name) {
				return false
			}
		}
		if isAtEnd(stored) || !hasFieldsOf(stored, known) {
			return false
		}
	}

	for !isAtEnd(stored) {
		if stored.SkipValue() != nil {
			return false
		}
	}
	_, _ = stored.ReadToken()
	_, _ = known.ReadToken()
	return true
}

// skipToMember reads an object up to the value that has the quoted name, if such a value follows.
func skipToMember(object *jsontext.Decoder, name jsontext.Value) (found bool) {
	for !isAtEnd(object) {
		if next, _ := object.ReadValue(); bytes.Equal(next, name) {
			return true
		}
		if object.SkipValue() != nil {
			break
		}
	}
	return false
}

// isAtEnd reports whether the decoder's next token is a closing bracket.
func isAtEnd(decoder *jsontext.Decoder) bool {
	kind := decoder.PeekKind()
	return kind == '}' || kind == ']'
}

func indexesByContent(list [][]byte) map[string][]int {
	indexes := map[string][]int{}
	for i, element := range list {
		indexes[string(element)] = append(indexes[string(element)], i)
	}
	return indexes
}

// A jsonObject has the members of an object, in their order.
type jsonObject struct {
	names  []string
	values map[string]jsontext.Value
}

// parseObject returns the members of valid JSON. Any other value than an object has none.
func parseObject(data jsontext.Value) *jsonObject {
	object := &jsonObject{values: map[string]jsontext.Value{}}
	if data.Kind() != '{' {
		return object
	}
	for pair := range slices.Chunk(splitValue(data), 2) {
		name, _ := jsontext.AppendUnquote(nil, pair[0]) // it replaces invalid UTF-8, as package json does
		object.set(string(name), pair[len(pair)-1])
	}
	return object
}

// parseList returns the elements of valid JSON. Any other value than a list has none.
func parseList(data jsontext.Value) [][]byte {
	if data.Kind() != '[' {
		return nil
	}
	return splitValue(data)
}

func encodeList(elements [][]byte) jsontext.Value {
	return slices.Concat([]byte("["), bytes.Join(elements, []byte(",")), []byte("]"))
}

// newDecoder returns a decoder that accepts what package json accepts.
func newDecoder(data jsontext.Value) *jsontext.Decoder {
	return jsontext.NewDecoder(bytes.NewBuffer(data), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// splitValue returns the elements of a list, or the names and values of an object in turn.
func splitValue(data jsontext.Value) (parts [][]byte) {
	decoder := newDecoder(data)
	if _, err := decoder.ReadToken(); err != nil {
		return nil
	}
	for !isAtEnd(decoder) {
		part, err := decoder.ReadValue()
		if err != nil {
			break
		}
		parts = append(parts, part.Clone())
	}
	return parts
}

// find returns the name under which o has a member, in the same letter case if possible.
func (o *jsonObject) find(name string) (found string, ok bool) {
	if o.values[name] != nil {
		return name, true
	}
	for _, other := range o.names {
		if strings.EqualFold(other, name) {
			return other, true
		}
	}
	return name, false
}

func (o *jsonObject) set(name string, value jsontext.Value) {
	if o.values[name] == nil {
		o.names = append(o.names, name)
	}
	o.values[name] = value
}

func (o *jsonObject) encode() jsontext.Value {
	data := []byte("{")
	for i, name := range o.names {
		if i > 0 {
			data = append(data, ',')
		}
		data, _ = jsontext.AppendQuote(data, name) // the name is valid UTF-8
		data = append(data, ':')
		data = append(data, o.values[name]...)
	}
	return append(data, '}')
}
