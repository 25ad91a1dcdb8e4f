package consume

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
)

// The filters for some partitions match a subject exactly if it belongs to one of them, and none covers another.
func FuzzSubjectsOf(f *testing.F) {
	for _, subject := range []string{"a.1", "a.1.b", "a.2.b", "a.01.b", "a.+1.b", "a.7.b", "1", "1.1.1.1", "a.b.1.c"} {
		for position := range 3 {
			f.Add(subject, ">", "a.>", position+1)
			f.Add(subject, "*.*.b", "a.1.>", position+1)
			f.Add(subject, "a.*", "*.*.*.>", position+1)
		}
	}
	f.Fuzz(func(t *testing.T, subject, first, second string, position int) {
		if !names.Literal(subject) || (Config{Subjects: []string{first, second}, PartitionToken: position}).checkFilter() != nil || position == 0 {
			return
		}
		filter, parts := &consumerecord.Filter{Subjects: names.DropCovered([]string{first, second}), PartitionToken: position, Partitions: 4}, []int{1, 3}
		filters := subjectsOf(filter, parts)
		matches := slices.ContainsFunc(filters, func(s string) bool { return names.Matches(subject, s) })
		belongs := slices.Contains(parts, partitionOfMessage(filter, &Message{Subject: subject}, 4))
		if fallback := slices.Equal(filters, filter.Subjects); belongs && !matches || matches && !belongs && !fallback {
			t.Errorf("%q of %v: the filters %q match: %t, but it belongs to the partitions: %t", subject, filter, filters, matches, belongs)
		}
		if len(names.DropCovered(filters)) != len(filters) {
			t.Errorf("one of the filters %q covers another", filters)
		}
	})
}

func TestNewStreamFilter(t *testing.T) {
	const byCustomer = "orders.*.*.> orders.{{partition(8,1)}}.{{wildcard(1)}}.{{wildcard(2)}}.>"
	for _, tt := range []struct {
		transform  string // its source and its destination
		cfg        Config
		partitions int
		badField   string
	}{
		{byCustomer, Config{PartitionToken: 2, KeyToken: 3}, 8, ""},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 3, Partitions: 8}, 8, ""},
		{byCustomer, Config{PartitionToken: 2}, 8, ""},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 2}, 8, ""},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 3, Subjects: []string{"orders.*.*.eu.>"}}, 8, ""},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 3, Partitions: 16}, 0, "Partitions"},
		{byCustomer, Config{PartitionToken: 1, KeyToken: 3}, 0, "PartitionToken"},
		{byCustomer, Config{PartitionToken: 9, KeyToken: 3}, 0, "PartitionToken"},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 4}, 0, "KeyToken"},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 1}, 0, "KeyToken"},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 7}, 0, "KeyToken"},
		{byCustomer, Config{PartitionToken: 2, KeyToken: 3, Subjects: []string{"orders.*.eu.new"}}, 0, "Subjects"},
		{"orders.*.* {{ Partition( 100 , 2 ) }}.$1.$2", Config{PartitionToken: 1, KeyToken: 3}, 100, ""},
		{"orders.*.* {{partition(8,1,2)}}.$1.$2", Config{PartitionToken: 1, KeyToken: 2}, 0, "KeyToken"},
		{"orders.* {{partition(8)}}.$1", Config{PartitionToken: 1, KeyToken: 2}, 8, ""},
		{"orders.*.> {{partition(8)}}.$1.>", Config{PartitionToken: 1, KeyToken: 2}, 0, "KeyToken"},
		{"orders.* {{partition(5000,1)}}.$1", Config{PartitionToken: 1, KeyToken: 2}, 0, "Partitions"},
		{"orders.> new.>", Config{PartitionToken: 2}, 0, "Partitions"},
		{"orders.> new.>", Config{PartitionToken: 2, Partitions: 3}, 3, ""},
		{"orders.> new.>", Config{Subjects: []string{"new.*"}}, consumerecord.DefaultPartitions, ""},
		{"orders.> new.>", Config{Subjects: []string{"orders.*"}}, 0, "Subjects"},
		{"orders.> new.>", Config{Subjects: []string{"new.*", ">"}}, 0, ""}, // no filter is needed
	} {
		source, destination, _ := strings.Cut(tt.transform, " ")
		transform := jetstream.SubjectTransformConfig{Source: source, Destination: destination}
		streams := []jetstream.StreamConfig{{Subjects: []string{source}, SubjectTransform: &transform}}
		if tt.badField != "Subjects" {
			origin := &jetstream.StreamSource{SubjectTransforms: []jetstream.SubjectTransformConfig{transform}}
			streams = append(streams, jetstream.StreamConfig{Mirror: origin}, jetstream.StreamConfig{Sources: []*jetstream.StreamSource{origin}})
		}
		for i, stream := range streams {
			partitions, badField := 0, ""
			filter, err := newStreamFilter(tt.cfg, stream)
			if e, ok := errors.AsType[*ConfigError](err); ok {
				badField = e.Field
			} else if filter != nil {
				partitions = filter.Partitions
			}
			if partitions != tt.partitions || badField != tt.badField {
				t.Errorf("stream %d with %q, %+v: got %d partitions and %v, want %d and an error for %q", i, tt.transform, tt.cfg, partitions, err, tt.partitions, tt.badField)
			}
		}
	}
}

func TestCheckFilter(t *testing.T) {
	for _, cfg := range []Config{
		{PartitionToken: -1}, {PartitionToken: 1000}, {Partitions: 8}, {PartitionToken: 1, Partitions: -1}, {PartitionToken: 1, Partitions: MaxPartitions + 1},
		{Subjects: []string{""}}, {Subjects: []string{"a..b"}}, {Subjects: []string{"a.>.b"}}, {Subjects: []string{"a b"}}, {Subjects: []string{"caf\xe9"}},
		{Subjects: slices.Repeat([]string{"a"}, MaxSubjects+1)},
	} {
		cfg.Stream, cfg.Group = "ORDERS", "g"
		if _, err := cfg.withDefaults(); !errors.Is(err, ErrConfig) {
			t.Errorf("%+v: got %v, want ErrConfig", cfg, err)
		}
	}
}
