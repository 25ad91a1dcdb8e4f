package valuerecord

import (
	"errors"
	"reflect"
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
)

const (
	storedRecord = `{"key":"u.s.k","base":7,"pid":"a","nonce":"n","token":5,"revision":6,"exists":true,"data":"AP8="}`
	storedFreed  = `{"key":"u.s._.freed","nonce":"n","token":5,"horizon":9,"bounds":{"Di4X5psJdaExdma_":3}}`
)

// Every release must read these forms, and doctor must take them for the fabric's own.
func TestStoredForms(t *testing.T) {
	want := Record{Key: "u.s.k", Base: 7, PID: "a", Nonce: "n", Token: 5, Revision: 6, Exists: true, Data: []byte{0, 0xff}}
	e := kv.Entry{Key: want.Key, Value: []byte(storedRecord)}
	if got, err := Parse(e); err != nil || !reflect.DeepEqual(got, want) || string(got.Encode()) != storedRecord {
		t.Errorf("Parse = %+v, %v; want %+v", got, err, want)
	}
	if got, ok := ParseHead(kv.Entry{Key: e.Key, Value: e.Value[:40]}); !ok || got.Base != want.Base {
		t.Errorf("ParseHead = %+v, %v; want the base %d", got, ok, want.Base)
	}

	freed := kv.Entry{Key: "u.s._.freed", Value: []byte(storedFreed)}
	if got, err := ParseFreed(freed); err != nil || got.Bound("u.s.k") != 3 || got.Bound("u.s.other") != 9 || string(got.Encode()) != storedFreed {
		t.Errorf("ParseFreed = %+v, %v; want the bounds 3 and 9", got, err)
	}

	if err := errors.Join(lease.Verify(e), lease.Verify(freed)); err != nil {
		t.Errorf("Verify = %v, want nil", err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(storedRecord))
	f.Add([]byte(`{"key":"u.s.other","exists":true}`))
	f.Add([]byte(`null`))
	f.Fuzz(func(t *testing.T, data []byte) {
		e := kv.Entry{Key: "u.s.k", Value: data}
		ParseHead(e)
		if r, err := Parse(e); r.Key != e.Key || err != nil && r.Exists {
			t.Errorf("Parse(%q) = %+v, %v; want the entry's key, and no value with an error", data, r, err)
		}
	})
}

func TestNextFreed(t *testing.T) {
	const key = "u.s.k"
	at := func(rev uint64, r Record) []kv.Entry {
		r.Key = key
		return []kv.Entry{{Key: key, Rev: rev, Value: r.Encode()}}
	}
	before := &Freed{Key: "u.s._.freed", Horizon: 10, Token: 4}

	for name, tt := range map[string]struct {
		entries      []kv.Entry
		bound, token uint64
		deleted      int
	}{
		"a key that is not listed":                    {bound: 100, token: 4},
		"a value":                                     {entries: at(20, Record{Base: 19, Exists: true, Token: 9}), bound: 0, token: 4},
		"a tombstone":                                 {entries: at(20, Record{Base: 19, Token: 9}), bound: 20, token: 9, deleted: 1},
		"a value that a crash has revived":            {entries: at(5, Record{Base: 4, Exists: true}), bound: 10, token: 4, deleted: 1},
		"the same after a restore":                    {entries: at(50, Record{Base: 4, Exists: true}), bound: 50, token: 4, deleted: 1},
		"a marker":                                    {entries: []kv.Entry{{Key: key, Rev: 20}}, bound: 20, token: 4, deleted: 1},
		"a stale read that finds nothing":             {entries: []kv.Entry{{Key: key}}, bound: 10, token: 4},
		"an encoded key, which another record covers": {entries: []kv.Entry{{Key: "u.s.b64.YTpi", Rev: 20}}, bound: 100, token: 4},
		"a foreign record":                            {entries: []kv.Entry{{Key: key, Rev: 20, Value: []byte{}, Foreign: true}}, bound: 10, token: 4},
	} {
		next, deleted := before.Next(tt.entries, 100, "n")
		if next.Bound(key) != tt.bound || next.Token != tt.token || len(deleted) != tt.deleted {
			t.Errorf("%s: got the bound %d, the token %d and %d deleted keys; want %d, %d and %d",
				name, next.Bound(key), next.Token, len(deleted), tt.bound, tt.token, tt.deleted)
		}
	}
}
