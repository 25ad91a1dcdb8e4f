package consume

import (
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// ordersWith returns the settings of the stream ORDERS, with a transform if partitions is not 0.
func ordersWith(partitions int) jetstream.StreamConfig {
	cfg := jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*.>"}}
	if partitions > 0 {
		destination := fmt.Sprintf("orders.{{partition(%d,1)}}.{{wildcard(1)}}.>", partitions)
		cfg.SubjectTransform = &jetstream.SubjectTransformConfig{Source: "orders.*.>", Destination: destination}
	}
	return cfg
}

func TestKeyChange(t *testing.T) {
	// transformed is the number of partitions of the stream's transform, or 0.
	form := func(transformed int, cfg Config) consumerecord.KeyForm {
		cfg.Stream = "ORDERS"
		stream := ordersWith(transformed)
		return newKeyForm(cfg, natstest.Must(newStreamFilter(cfg, stream))(t), stream)
	}
	whole, customer := form(0, Config{}), form(0, Config{KeyToken: 2})
	wholeOf8, customerOf8 := form(8, Config{PartitionToken: 2}), form(8, Config{PartitionToken: 2, KeyToken: 3})
	byPublishers := func(partitions, keyToken int) consumerecord.KeyForm {
		return form(0, Config{PartitionToken: 2, Partitions: partitions, KeyToken: keyToken})
	}

	for name, tt := range map[string]struct {
		old, next consumerecord.KeyForm
		changes   bool
	}{
		"whole subjects, with a filter":              {whole, form(0, Config{Subjects: []string{"orders.*.new"}}), false},
		"whole subjects get a partition number":      {whole, wholeOf8, true},
		"whole subjects lose it":                     {wholeOf8, whole, true},
		"whole subjects get more partitions":         {wholeOf8, form(32, Config{PartitionToken: 2}), true},
		"the group no longer uses the number":        {wholeOf8, form(8, Config{}), false},
		"the publishers number whole subjects again": {byPublishers(8, 0), byPublishers(32, 0), true},
		"whole subjects become a token":              {whole, customer, true},
		"a token becomes the whole subject":          {customer, whole, true},

		"a transform moves the token":           {customer, customerOf8, false},
		"it moves back":                         {customerOf8, customer, false},
		"a token gets more partitions":          {customerOf8, form(32, Config{PartitionToken: 2, KeyToken: 3}), false},
		"the publishers' number moves it":       {customer, byPublishers(8, 3), false},
		"the group no longer uses their number": {byPublishers(8, 3), form(0, Config{KeyToken: 3}), false},
		"other subjects have it elsewhere":      {customer, form(0, Config{KeyToken: 3, Subjects: []string{"orders.*.*.new"}}), false},
		"a token of the rest moves":             {form(0, Config{KeyToken: 3}), form(8, Config{KeyToken: 4}), false},
		"another token":                         {customer, form(0, Config{KeyToken: 3}), true},
		"another token behind their number":     {byPublishers(8, 3), byPublishers(8, 4), true},
		"the same position in a new transform":  {form(0, Config{KeyToken: 3}), customerOf8, true},
		"the token becomes the number":          {customer, form(8, Config{PartitionToken: 2, KeyToken: 2}), true},
	} {
		if why := keyChange(tt.old, tt.next); (why != "") != tt.changes {
			t.Errorf("%s: keyChange(%+v, %+v) = %q, want a change: %t", name, tt.old, tt.next, why, tt.changes)
		}
	}
}

func TestCheckKey(t *testing.T) {
	plain, partitioned := []string{"orders.>"}, storedSubjects(ordersWith(8))
	for name, tt := range map[string]struct {
		key      string
		keyToken int
		stored   []string
		possible bool
	}{
		"a token":                           {"ada", 2, plain, true},
		"a name with a dot":                 {"ada.king", 2, plain, false},
		"that name, with a later token":     {"ada.king", 3, plain, false},
		"a subject that lacks the token":    {"orders.closed", 3, plain, true},
		"a whole subject":                   {"orders.ada.new", 0, plain, true},
		"a token for a whole subject":       {"ada", 0, plain, false},
		"a subject before its transform":    {"orders.ada.new", 0, partitioned, false},
		"a subject after its transform":     {"orders.3.ada.new", 0, partitioned, true},
		"anything, if subjects are unknown": {"ada.king", 0, nil, true},
		"nothing":                           {"", 2, plain, false},
		"white space":                       {"ada king", 2, plain, false},
	} {
		err := checkKey(tt.key, tt.keyToken, tt.stored)
		if _, refused := errors.AsType[*NameError](err); refused == tt.possible {
			t.Errorf("%s: checkKey(%q, %d, %q) = %v, want it accepted: %t", name, tt.key, tt.keyToken, tt.stored, err, tt.possible)
		}
	}
}
