package lockrecord

import (
	"bytes"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
)

// Each handover parses and encodes the whole queue several times, and package json would spend more
// time on that than the rest of the worker. Entries need no escaping, so this file handles their list
// itself, and leaves only the other fields to package json.

const (
	entriesPrefix  = `,"entries":["`
	entrySeparator = `","`
	entriesSuffix  = `"]}`

	typicalEntrySize = 72
)

var errMalformed = errors.New("malformed entry")

// Encode returns r as it is stored, which is its JSON encoding.
func (r Record) Encode() []byte {
	entries := r.Entries
	r.Entries = nil
	head, _ := json.Marshal(r) // cannot fail for strings and numbers
	if len(entries) == 0 {
		return head
	}

	value := make([]byte, 0, len(head)+len(entries)*typicalEntrySize)
	value = append(value, bytes.TrimSuffix(head, []byte("}"))...)
	separator := entriesPrefix
	for _, e := range entries {
		value = e.appendFields(append(value, separator...))
		separator = entrySeparator
	}
	return append(value, entriesSuffix...)
}

// decode decodes a record. If its list of entries is not as Encode writes it, package json does so.
func decode(value []byte) (r Record, err error) {
	head, list, _ := strings.Cut(string(value), entriesPrefix)
	entries, ok := decodeEntries(list)
	if ok && json.Unmarshal([]byte(head+"}"), &r) == nil {
		r.Entries = entries
		return r, nil
	}
	err = json.Unmarshal(value, &r)
	return r, err
}

// decodeEntries decodes what follows entriesPrefix.
func decodeEntries(list string) ([]Entry, bool) {
	list, ok := strings.CutSuffix(list, entriesSuffix)
	if !ok {
		return nil, false
	}

	entries := make([]Entry, 0, strings.Count(list, ",")+1)
	for text := range strings.SplitSeq(list, entrySeparator) {
		e, rest, err := parseEntry(text)
		if err != nil || rest != "" || strings.ContainsAny(e.PID, `"\`) {
			return nil, false
		}
		entries = append(entries, e)
	}
	return entries, true
}

// MarshalText writes the fields of e, separated by spaces. That takes half the space of a JSON object, so a record
// holds twice as many entries before it must be split into pages, which triples the cost of a write.
func (e Entry) MarshalText() ([]byte, error) { return e.appendFields(nil), nil }

// UnmarshalText reads what MarshalText writes. It ignores further fields.
func (e *Entry) UnmarshalText(text []byte) (err error) {
	*e, _, err = parseEntry(string(text))
	return err
}

func (e Entry) appendFields(text []byte) []byte {
	text = append(text, e.PID...)
	for _, n := range [...]uint64{e.Inc, e.ID, uint64(e.Limit), uint64(e.Slot), e.Arrival, uint64(e.Backlog), uint64(e.Since)} {
		text = strconv.AppendUint(append(text, ' '), n, 10)
	}
	return text
}

// parseEntry parses the fields of an entry, and returns any further ones.
func parseEntry(text string) (e Entry, rest string, err error) {
	pid, rest, _ := strings.Cut(text, " ")
	var n [7]uint64
	for i, bits := range [...]int{64, 64, 31, 31, 64, 31, 40} {
		var field string
		field, rest, _ = strings.Cut(rest, " ")
		n[i], err = strconv.ParseUint(field, 10, bits)
		if err != nil {
			return Entry{}, "", errMalformed
		}
	}
	e = Entry{Owner: Owner{pid, n[0]}, ID: n[1], Limit: int(n[2]), Slot: int(n[3]), Arrival: n[4], Backlog: int(n[5]), Since: int64(n[6])}
	return e, rest, nil
}
