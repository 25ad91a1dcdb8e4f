package consume

import (
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// This checks stateOverhead too. BenchmarkStateMemory measures a whole member.
func TestStateCacheIsBoundedWithAMillionKeys(t *testing.T) {
	natstest.Long(t)
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	cache := &stateCache{maxBytes: DefaultBuffer}
	partitions := make([]partition, consumerecord.DefaultPartitions)
	for i := range partitions {
		partitions[i].states = map[string]*cachedState{}
	}

	now := time.Now()
	for i := range 1_000_000 {
		key := "k" + strconv.Itoa(i)
		s := cache.acquire(&partitions[partitionOf(key, len(partitions))], key, now)
		s.data = []byte(`{"Orders":1}`)
		s.loaded = true
		cache.release(s)
	}
	full := heap()
	cached := cache.idle.Len()
	for i := range partitions {
		cache.dropPartition(&partitions[i])
		partitions[i].states = nil
	}

	used := full - heap()
	t.Logf("%d states take %.1f MiB", cached, float64(used)/(1<<20))
	if used < DefaultBuffer/2 || used > DefaultBuffer*5/4 {
		t.Errorf("the cache takes %d bytes, want about %d", used, DefaultBuffer)
	}
	if cache.bytes != 0 {
		t.Errorf("the cache counts %d bytes after all partitions are gone, want 0", cache.bytes)
	}
}
