// Package valuerecord declares and parses the records of package values, and has the limits of
// their size.
//
// Each record is JSON that names its own key, because doctor takes any other for a foreign one.
package valuerecord

import (
	"bytes"
	"encoding/json"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// A Record is the stored form of one key of a set. A deleted key keeps one, called a tombstone,
// until it is freed: see [Freed].
type Record struct {
	Key string `json:"key"`
	// Base is the revision of the record that this one has replaced. A restore renumbers the
	// records but keeps Base, so [Freed] still recognizes them.
	Base uint64 `json:"base"`
	// The fields above must come first: see [ParseHead].
	PID   string `json:"pid"`
	Nonce string `json:"nonce"`

	Token uint64 `json:"token,omitempty"` // the highest fencing token that may have used the key
	// Used is set if Token is inherited from [Freed], and so may be that of another key. It is the
	// highest token that is known to have used this key, or 0.
	Used *uint64 `json:"used,omitempty"`
	// Revision is set if the write has changed only the token. It is the revision that users see.
	Revision uint64 `json:"revision,omitempty"`
	Exists   bool   `json:"exists"`
	Data     []byte `json:"data,omitempty"`
}

// UsedToken returns the highest fencing token that is known to have used the key.
func (r Record) UsedToken() uint64 {
	if r.Used != nil {
		return *r.Used
	}
	return r.Token
}

// WithTokens returns r with the token that has used its key, and the one that it has inherited.
func (r Record) WithTokens(used, inherited uint64) Record {
	r.Token = max(used, inherited)
	r.Used = nil
	if used < inherited {
		r.Used = &used
	}
	return r
}

// Parse parses e. An absent key is a Record that does not exist. The error is a [*kv.ForeignError].
func Parse(e kv.Entry) (Record, error) {
	r := Record{Key: e.Key}
	if e.Value == nil {
		return r, nil
	}

	var stored Record
	if e.Foreign || json.Unmarshal(e.Value, &stored) != nil || stored.Key != e.Key {
		return r, &kv.ForeignError{Key: e.Key}
	}
	return stored, nil
}

// ParseHead returns the fields Key and Base from the first part of a long record.
func ParseHead(e kv.Entry) (r Record, ok bool) {
	fields, _, found := bytes.Cut(e.Value, []byte(`,"pid":`))
	if !found {
		return Record{}, false
	}

	e.Value = append(bytes.Clone(fields), '}')
	r, err := Parse(e)
	return r, err == nil
}

// Encode returns the stored form of r.
func (r Record) Encode() []byte {
	data, _ := json.Marshal(r) // strings, numbers and bytes cannot fail
	return data
}
