package view

import (
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/status"
)

func TestPostponedKeysGetAColumnOnlyIfThereAreAny(t *testing.T) {
	f := &status.Fabric{Streams: []status.Stream{{Name: "ORDERS", Group: "bills"}}}
	if got := streamsTable(f).Render(0); strings.Contains(got, "POSTPONED") {
		t.Errorf("without postponed keys, the table is\n%s", got)
	}

	f.Streams = append(f.Streams, status.Stream{Name: "HOOKS", Group: "posts", PostponedKeys: 17})
	if got := streamsTable(f).Render(0); !regexp.MustCompile(`POSTPONED\n.* 0\n.* 17\b`).MatchString(got) {
		t.Errorf("with 17 postponed keys, the table is\n%s", got)
	}
}
