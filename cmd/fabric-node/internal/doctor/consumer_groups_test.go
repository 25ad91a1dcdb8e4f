package doctor

import (
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// Release 0.3.0 names a group's stream only in its cursors, and may add a suffix there.
func TestConsumerGroupsOfAllReleasesAreNoted(t *testing.T) {
	var d doctor
	d.noteConsumerGroups([]kv.Entry{
		{Key: "d.a.cursor-9", Value: []byte(`{"stream":"FIRST"}`)},
		{Key: "d.b.start", Value: []byte(`{"partitions":64,"level":3}`)},
		{Key: "d.b.cursor-0", Value: []byte(`{"stream":"SECOND (level 3)","partitions":64}`)},
		{Key: "d.c.start", Value: []byte(`{"partitions":0,"stream":"THIRD","filter":{"partition_token":2,"partitions":8}}`)},
		{Key: "d.d.cursor-0", Value: []byte(`{"stream":"NO.*"}`)},
	})
	if got, want := fmt.Sprint(d.streams, d.partitionedGroups), "[FIRST SECOND THIRD] [c]"; got != want {
		t.Errorf("the streams and the partitioned groups are %s, want %s", got, want)
	}
}
