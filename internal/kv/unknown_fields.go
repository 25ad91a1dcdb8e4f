package kv

import (
	"encoding/json"
	"reflect"
	"strings"
)

// UnknownFields holds the fields of a record that this build does not know, because a later release added them. A
// process that rewrites a shared record must preserve them.
type UnknownFields []byte

// UnknownFieldsOf returns those fields of the JSON object value that the struct r does not have.
func UnknownFieldsOf(value []byte, r any) UnknownFields {
	fields := map[string]json.RawMessage{}
	if json.Unmarshal(value, &fields) != nil {
		return nil
	}
	t := reflect.TypeOf(r)
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		delete(fields, name)
	}
	if len(fields) == 0 {
		return nil
	}
	rest, _ := json.Marshal(fields) // of values that were JSON before
	return rest
}

// Add returns the JSON object value with the fields of f added. value must have at least one field. Add may
// overwrite value.
func (f UnknownFields) Add(value []byte) []byte {
	if len(f) == 0 {
		return value
	}
	return append(append(value[:len(value)-1], ','), f[1:]...)
}
