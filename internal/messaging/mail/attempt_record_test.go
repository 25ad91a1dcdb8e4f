package mail

import (
	"reflect"
	"testing"
)

func TestMergeEntries(t *testing.T) {
	type entries = map[uint64]attemptEntry
	const ackFloor = 5
	first, second, third := attemptEntry{N: 1}, attemptEntry{N: 2}, attemptEntry{N: 2, Attempts: 1, Running: true}
	for name, tt := range map[string]struct {
		replaced          bool
		own, stored, want entries
	}{
		"holder replaces any entry":        {own: entries{9: second}, stored: entries{9: third}, want: entries{9: second}},
		"holder drops settled entries":     {own: entries{9: second}, stored: entries{4: first, 6: first}, want: entries{6: first, 9: second}},
		"leaver replaces its predecessor":  {replaced: true, own: entries{9: second}, stored: entries{9: first}, want: entries{9: second}},
		"leaver replaces its own entry":    {replaced: true, own: entries{9: {N: 3}}, stored: entries{9: third}, want: entries{9: {N: 3}}},
		"leaver keeps its successor's":     {replaced: true, own: entries{9: second}, stored: entries{4: first, 9: third}, want: entries{4: first, 9: third}},
		"leaver keeps those of new stream": {replaced: true, own: entries{9: second}, stored: entries{9: {At: 1}}, want: entries{9: {At: 1}}},
	} {
		if got := mergeEntries(tt.own, tt.stored, ackFloor, tt.replaced); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}
