package lossless

import (
	"encoding/json"
	"math/big"
	"net"
	"net/url"
	"reflect"
	"strconv"
	"testing"
	"time"
)

// A price has several forms for one amount, as decimals do.
type price struct{ text string }

func (p price) MarshalJSON() ([]byte, error) {
	amount, err := strconv.ParseFloat(p.text, 64)
	return strconv.AppendFloat(nil, amount, 'f', -1, 64), err
}

func (p *price) UnmarshalJSON(data []byte) error {
	p.text = string(data)
	return nil
}

// A pointerPrice is encoded only where it has an address.
type pointerPrice struct{ cents int }

func (p *pointerPrice) MarshalJSON() ([]byte, error) { return json.Marshal(p.cents) }

func (p *pointerPrice) UnmarshalJSON(data []byte) error {
	_ = json.Unmarshal(data, &p.cents)
	return nil
}

type protoMessage struct {
	sizeCache int
	Name      string
}

func (*protoMessage) ProtoReflect() {}

func TestEncode(t *testing.T) {
	type rows struct{ Rows int }
	type stamped struct {
		time.Time
		Rows int
	}
	now := time.Now()

	for name, tt := range map[string]struct {
		value any
		kept  bool
	}{
		"nil":                              {nil, true},
		"a time":                           {now, true},
		"times as keys":                    {map[time.Time]int{now: 1}, true},
		"a marshaler with several forms":   {[]price{{"19.90"}}, true},
		"a pointer's marshaler":            {&pointerPrice{5}, true},
		"a large number":                   {big.NewRat(6, 4), true},
		"a short address":                  {net.IP{10, 0, 0, 1}, true},
		"a URL":                            {url.URL{Scheme: "https", Host: "example.com"}, true},
		"a protocol buffer":                {&protoMessage{sizeCache: 3, Name: "a"}, true},
		"an embedded type, not exported":   {struct{ rows }{rows{7}}, true},
		"an embedded time alone":           {struct{ time.Time }{now}, true},
		"an empty field, not exported":     {struct{ ids []int }{[]int{}}, true},
		"text and floats in an interface":  {map[string]any{"a": "x", "b": 1.5}, true},
		"bytes that are not UTF-8":         {[]byte("\xe4"), true},
		"a field that is not exported":     {struct{ ids []int }{[]int{1}}, false},
		"a time that is not exported":      {struct{ at time.Time }{now}, false},
		"a field beside an embedded time":  {stamped{now, 7}, false},
		"the same behind a pointer":        {&stamped{now, 7}, false},
		"a pointer's marshaler on a value": {pointerPrice{5}, false},
		"an ID in an interface":            {map[string]any{"id": int64(1<<62 + 1)}, false},
		"text that is not UTF-8":           {[]string{"\xe4"}, false},
		"a key that is not UTF-8":          {map[string]int{"\xe4": 1}, false},
		"a loss under a time":              {map[time.Time]any{now: 1}, false},
		"an error":                         {struct{ Err error }{net.ErrClosed}, false},
		"a channel":                        {make(chan int), false},
		"a field that may be lost": {struct {
			Cache []int `json:"-"`
		}{[]int{1}}, true},
	} {
		if _, err := Encode(tt.value, reflect.TypeOf(tt.value)); (err == nil) != tt.kept {
			t.Errorf("%s: Encode(%#v) = %v, want it kept: %t", name, tt.value, err, tt.kept)
		}
	}
}

func TestCheckType(t *testing.T) {
	type rows struct{ Rows int }
	type tree struct{ Children []*tree }

	for name, tt := range map[string]struct {
		value any
		kept  bool
	}{
		"a type that contains itself":    {tree{}, true},
		"a time":                         {struct{ At time.Time }{}, true},
		"a pointer's marshaler":          {[]pointerPrice{}, true},
		"a protocol buffer":              {&protoMessage{}, true},
		"an embedded type, not exported": {struct{ rows }{}, true},
		"a field that is not exported":   {struct{ cents int }{}, false},
		"the same inside a map":          {map[string][]*struct{ cents int }{}, false},
		"the same beside a marshaler": {struct {
			time.Time
			cents int
		}{}, false},
		"a field that may be lost": {struct {
			cache []int `json:"-"`
		}{}, true},
	} {
		if err := CheckType(reflect.TypeOf(tt.value)); (err == nil) != tt.kept {
			t.Errorf("%s: CheckType(%T) = %v, want it kept: %t", name, tt.value, err, tt.kept)
		}
	}
}
