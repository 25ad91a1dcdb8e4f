package lossless

import (
	"encoding/json"
	"encoding/json/jsontext"
	"math/big"
	"net"
	"net/netip"
	"net/url"
	"reflect"
	"strconv"
	"strings"
	"sync"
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

type extendableMessage struct {
	extensionFields map[int32]string
	Name            string
}

func (*extendableMessage) ProtoReflect() {}

type opaqueMessage struct {
	hiddenName string `protobuf:"bytes,1,opt,name=name"`
}

func (*opaqueMessage) ProtoReflect() {}

type appendedCode struct{ text string }

func (c appendedCode) AppendText(b []byte) ([]byte, error) { return append(b, c.text...), nil }

func (c *appendedCode) UnmarshalText(text []byte) error {
	c.text = string(text)
	return nil
}

type streamedCode struct{ text string }

func (c streamedCode) MarshalJSONTo(e *jsontext.Encoder) error {
	return e.WriteToken(jsontext.String(c.text))
}

func (c *streamedCode) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &c.text) }

// A nullTime embeds a marshaler, but has its own.
type nullTime struct {
	time.Time
	valid bool
}

func (n nullTime) MarshalJSON() ([]byte, error) {
	if !n.valid {
		return []byte("null"), nil
	}
	return n.Time.MarshalJSON()
}

func (n *nullTime) UnmarshalJSON(data []byte) error {
	n.valid = string(data) != "null"
	return n.Time.UnmarshalJSON(data)
}

// A nullNumber does the same with a pointer, so its zero value does not show whose marshaler it has.
type nullNumber struct {
	*big.Int
	Valid bool
}

func (n nullNumber) MarshalJSON() ([]byte, error) {
	if !n.Valid {
		return []byte("null"), nil
	}
	return n.Int.MarshalJSON()
}

func (n *nullNumber) UnmarshalJSON(data []byte) error {
	n.Valid = string(data) != "null"
	return json.Unmarshal(data, &n.Int)
}

// A writeOnlyTime has its own marshaler, but inherits its unmarshaler.
type writeOnlyTime struct {
	time.Time
	Valid bool
}

func (w writeOnlyTime) MarshalJSON() ([]byte, error) { return nullTime{w.Time, w.Valid}.MarshalJSON() }

// An optionalTime inherits its marshaler, but its own unmarshaler restores Set.
type optionalTime struct {
	time.Time
	Set bool
}

func (o *optionalTime) UnmarshalJSON(data []byte) error {
	o.Set = true
	return o.Time.UnmarshalJSON(data)
}

// An event has its own marshaler, which panics without an Owner and leaves out Secret.
type event struct {
	time.Time
	Owner  *string
	Secret string
}

func (e event) MarshalJSON() ([]byte, error) { return json.Marshal(*e.Owner) }

func (e *event) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &e.Owner) }

type (
	money  struct{ cents int }
	priced struct{ Price money }
	rows   struct{ Rows int }
	chain  struct {
		Next  *chain
		Extra any
	}
	Amounts  struct{ Total big.Int }
	Order    struct{ ID, Total int }
	Customer struct{ ID int }
	Buyer    struct{ Customer }
	Seller   struct{ Customer }
	Tagged   struct {
		Number int `json:"ID"`
	}
	Created struct{ time.Time }
	Updated struct{ time.Time }
	Payment struct {
		time.Time
		Amount int
	}
	Invoice struct {
		Order
		Customer
	}
)

// refusals has a part of each check's error, or "" where the check accepts.
type refusals struct {
	message string // of CheckMessage
	stored  string // of Encode, for the result of a step and for a state
	state   string // of CheckType
}

func TestWhatJSONLoses(t *testing.T) {
	const (
		hidden    = "JSON skips unexported fields"
		changed   = "JSON changes this"
		undecoded = "could not decode"
		omitted   = "JSON omits the field"
	)
	var (
		kept       = refusals{}
		allHidden  = refusals{message: hidden, stored: hidden, state: omitted}
		someHidden = refusals{stored: changed, state: omitted}
		altered    = refusals{stored: changed}
	)
	lost := func(text string) refusals { return refusals{message: text, stored: text} }
	now, address := time.Now(), netip.MustParseAddr("10.0.0.1")

	for name, tt := range map[string]struct {
		value any
		want  refusals
	}{
		// Plain values.
		"an empty struct":                 {map[string]struct{}{"a": {}}, kept},
		"a blank field":                   {struct{ _ int }{}, kept},
		"a type that contains itself":     {chain{Next: &chain{Extra: "x"}}, kept},
		"text and floats in an interface": {map[string]any{"a": "x", "b": 1.5}, kept},
		"bytes that are not UTF-8":        {[]byte("\xe4"), kept},
		"a struct in an interface":        {chain{Extra: rows{7}}, altered},
		"an ID in an interface":           {map[string]any{"id": int64(1<<62 + 1)}, altered},
		"text that is not UTF-8":          {[]string{"\xe4"}, altered},
		"a key that is not UTF-8":         {map[string]int{"\xe4": 1}, altered},
		"a loss under a time":             {map[time.Time]any{now: 1}, altered},
		"a URL":                           {struct{ URL *url.URL }{&url.URL{Host: "example.com"}}, kept},
		"a URL with a login":              {url.URL{User: url.User("name")}, lost("url.Userinfo")},

		// Unexported fields.
		"only an unexported field":     {money{7}, allHidden},
		"the same behind a pointer":    {&money{7}, allHidden},
		"the same in a list":           {[]money{{7}}, allHidden},
		"the same in a map":            {map[string][1]*money{"a": {{7}}}, allHidden},
		"the same in a field":          {struct{ Price money }{money{7}}, allHidden},
		"the same embedded":            {struct{ *money }{&money{7}}, allHidden},
		"the same in an interface":     {chain{Next: &chain{Extra: []any{&money{7}}}}, lost(hidden)},
		"a time that is not exported":  {struct{ at time.Time }{now}, allHidden},
		"an empty unexported field":    {struct{ ids []int }{[]int{}}, refusals{message: hidden, state: omitted}},
		"a cache beside exported data": {struct{ ID, cache int }{7, 1}, someHidden},
		"an error":                     {struct{ Err error }{net.ErrWriteToConnected}, refusals{message: hidden, stored: undecoded}},
		"a protocol buffer":            {&protoMessage{sizeCache: 3, Name: "a"}, kept},
		"one that may have extensions": {&extendableMessage{Name: "a"}, kept},
		"one that has extensions":      {&extendableMessage{extensionFields: map[int32]string{1: "a"}}, altered},
		"one of the opaque API":        {&opaqueMessage{"a"}, refusals{message: "opaque", stored: "opaque", state: "opaque"}},
		"locks and a field that may go": {&struct {
			sync.Mutex
			guard sync.RWMutex
			Local money `json:"-"`
			ID    int
		}{Local: money{1}, ID: 7}, kept},
		"an unexported field beside one that may go": {struct {
			Cache int `json:"-"`
			id    int
		}{id: 7}, allHidden},

		// Marshalers.
		"a time":                         {now, kept},
		"times as keys":                  {map[time.Time]int{now: 1}, kept},
		"a marshaler with several forms": {[]price{{"19.90"}}, kept},
		"a large number":                 {big.NewRat(6, 4), kept},
		"a short address":                {net.IP{10, 0, 0, 1}, kept},
		"only AppendText":                {map[string]appendedCode{"a": {"x"}}, kept},
		"only MarshalJSONTo":             {streamedCode{"x"}, kept},
		"a pointer's marshaler":          {[]pointerPrice{{5}}, kept},
		"the same behind embedding":      {map[string]struct{ *Amounts }{"a": {&Amounts{}}}, kept},
		"its value in a map":             {map[string]pointerPrice{"a": {5}}, lost("use *lossless.pointerPrice there")},
		"its value in an interface":      {[]any{*big.NewInt(7)}, lost("use *big.Int there")},
		"its value in a struct in a map": {map[string]Amounts{"a": {}}, refusals{message: "use *big.Int there", stored: undecoded}},

		// Embedded marshalers.
		"an embedded time alone":          {Created{now}, kept},
		"a zero field beside the time":    {Payment{Time: now}, kept},
		"a field beside the time":         {Payment{now, 7}, lost("field Amount")},
		"that struct behind a pointer":    {[]*Payment{{now, 7}}, lost("field Amount")},
		"that struct in a map":            {map[string]Payment{"a": {now, 7}}, lost("field Amount")},
		"that struct embedded in another": {struct{ Payment }{Payment{now, 7}}, lost("field Amount")},
		"an own marshaler and a flag":     {[]nullTime{{now, true}, {now, false}}, kept},
		"an own marshaler that omits":     {event{now, new("ada"), "secret"}, kept},
		"an own unmarshaler that sets":    {optionalTime{now, true}, kept},
		"an own marshaler alone":          {writeOnlyTime{now, true}, altered},
		"an own marshaler and a pointer":  {nullNumber{big.NewInt(7), true}, kept},
		"an unexported field beside a time": {&struct {
			time.Time
			cents int
		}{now, 7}, someHidden},
		"a field beside a marshaler of an unexported type": {struct {
			price
			Amount int
		}{price{"1"}, 7}, lost("field Amount")},
		"a promoted field beside a time": {struct {
			time.Time
			rows
		}{now, rows{7}}, lost("field rows")},
		"a second marshaler beside a time": {struct {
			time.Time
			netip.Addr
		}{now, address}, lost("field Addr")},
		"two marshalers that cancel each other": {struct {
			Created
			Updated
			ID int
		}{Created{now}, Updated{now}, 7}, lost("embedded field Time")},

		// Embedded structs.
		"an embedded type, not exported": {struct{ rows }{rows{7}}, kept},
		"two fields with one name":       {Invoice{Order{ID: 1}, Customer{ID: 3}}, lost("field ID")},
		"the same while both are zero":   {Invoice{Total: 2}, kept},
		"one struct embedded on two paths": {struct {
			Buyer
			Seller
		}{Seller: Seller{Customer{3}}}, lost("field ID")},
		"a tagged field that wins the name": {struct {
			Tagged
			Customer
		}{Tagged: Tagged{1}}, kept},
		"the field that loses against the tag": {struct {
			Tagged
			Customer
		}{Tagged{1}, Customer{3}}, lost("field ID")},
		"structs embedded by a tag": {struct {
			A Order    `json:",embed"`
			B Customer `json:",embed"`
		}{B: Customer{3}}, lost("field ID")},
		"embedded structs with names": {struct {
			Order    `json:"order"`
			Customer `json:"customer"`
		}{Order{1, 2}, Customer{3}}, kept},
		"a field that overrides both": {struct {
			Invoice
			ID int
		}{Invoice{Order{1, 2}, Customer{3}}, 4}, altered},
		"a field that overrides a marshaler": {&struct {
			Amounts
			Total int
		}{Amounts{*big.NewInt(1)}, 7}, altered},
		"a field that overrides a hidden struct": {struct {
			priced
			Cents int `json:"Price"`
		}{priced{money{7}}, 7}, someHidden},
		"a field for unknown JSON": {struct {
			Order
			Unknown jsontext.Value `json:",embed"`
		}{Unknown: jsontext.Value(`{"Tax":1}`)}, kept},
	} {
		t.Run(name, func(t *testing.T) {
			typ := reflect.TypeOf(tt.value)
			_, encodeErr := Encode(tt.value, typ)

			checkRefusal(t, "CheckMessage", CheckMessage(tt.value), tt.want.message)
			checkRefusal(t, "Encode", encodeErr, tt.want.stored)
			checkRefusal(t, "CheckType", CheckType(typ), tt.want.state)
		})
	}
}

func TestEncodeWithoutAValue(t *testing.T) {
	_, err := Encode(nil, nil)
	checkRefusal(t, "Encode of nil", err, "")

	_, err = Encode(make(chan int), reflect.TypeFor[chan int]())
	checkRefusal(t, "Encode of a channel", err, "unsupported type")
}

func checkRefusal(t *testing.T, check string, got error, want string) {
	t.Helper()
	switch {
	case want == "" && got != nil:
		t.Errorf("%s = %v, want nil", check, got)
	case want != "" && (got == nil || !strings.Contains(got.Error(), want)):
		t.Errorf("%s = %v, want an error with %q", check, got, want)
	}
}
