//go:build unix

package main

import (
	"runtime"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	operationsPerRound = 200
	minOperations      = 400
	maxOperations      = 10_000
	// maxBytesPerOperation is less than a timer or a context.AfterFunc needs, even if its function
	// refers to nothing.
	maxBytesPerOperation = 100
)

// rememberedBytes is what a receiver keeps of an operation in order to recognize duplicates. Both
// sets have a fixed maximum size, which this test is too short to reach.
var rememberedBytes = map[string]int64{
	"durable":     50,  // recentIDs in internal/messaging/mail
	"byte-stream": 480, // closedLinks in internal/messaging/intake
}

// No timer or context keeps finished work alive. The server is another process, and the test is not
// parallel, so the heap changes only with the nodes under test.
func TestFinishedWorkIsFreed(t *testing.T) {
	natstest.Gate(t)
	url := natstest.StartProcesses(t, 1).URL()

	for _, tt := range []struct {
		name         string
		inGo, inPipe heapSetup // inPipe is nil if the protocol has no such operation
	}{
		{"standard", goSend(fabric.Message{To: "b"}), pipeSend(`"op":"send","to":"b","mode":"standard"`)},
		{"fast", goSend(fabric.Message{To: "b", Mode: fabric.Fast}), pipeSend(`"op":"send","to":"b","mode":"fast"`)},
		{"acked", goSend(fabric.Message{To: "b", Mode: fabric.Acked}), pipeSend(`"op":"send","to":"b"`)},
		{"reliable", goSend(fabric.Message{To: "b", Mode: fabric.Reliable}), pipeSend(`"op":"send","to":"b","mode":"reliable"`)},
		{"durable", goSend(fabric.Message{To: "b", Mode: fabric.Durable}), pipeSend(`"op":"send","to":"b","mode":"durable"`)},
		{"broadcast", goSend(fabric.Message{To: fabric.Everyone}), pipeSend(`"op":"broadcast"`)},
		{"topic", goSend(fabric.Message{Topic: "prices"}), pipeSend(`"op":"publish","topic":"prices"`)},
		{"request", goRequest, pipeSend(`"op":"request","to":"b"`)},
		{"request-in-turn", goRequestByKey, pipeSend(`"op":"request","to":"b"`, "--at-once", "1")},
		{"service-request", goAnycast, pipeSend(`"op":"request","service":"greet"`)},
		{"group-request", goGroupRequest, nil},
		{"byte-stream", goByteStream, nil},
		{"stream-message", goConsume, pipeConsume},
		{"lock", goLock, pipeLock},
		{"refused-lock", goRefusedLock, pipeRefusedLock},
		{"term", goTerm, pipeTerm},
		{"run", goJobRun, nil},
	} {
		limit := maxBytesPerOperation + rememberedBytes[tt.name]
		t.Run(tt.name+"/go", func(t *testing.T) { checkHeapIsSteady(t, url, tt.inGo, limit) })
		if tt.inPipe != nil {
			t.Run(tt.name+"/pipe", func(t *testing.T) { checkHeapIsSteady(t, url, tt.inPipe, limit) })
		}
	}
}

// checkHeapIsSteady repeats an operation until the live heap's average growth is below the limit.
// Buffers and caches grow by a bounded amount, so their share falls with each round. That of a leak
// does not.
func checkHeapIsSteady(t *testing.T, url string, setup heapSetup, limit int64) {
	operation := setup(t, newHeapFabric(t, url))
	heapAfterRound := func() int64 {
		for range operationsPerRound {
			operation()
		}
		runtime.GC()
		runtime.GC() // a sync.Pool keeps its items for one more cycle
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}

	baseline := heapAfterRound()
	var operations, bytesEach int64
	for operations < maxOperations {
		heap := heapAfterRound()
		operations += operationsPerRound
		bytesEach = (heap - baseline) / operations
		switch {
		case bytesEach < -maxBytesPerOperation: // older memory was freed, which would hide a leak
			baseline = heap
			operations = 0
		case bytesEach <= limit && operations >= minOperations:
			t.Logf("%d operations keep %d bytes each", operations, bytesEach)
			return
		}
	}
	t.Errorf("%d finished operations keep %d bytes each, want at most %d", operations, bytesEach, limit)
}
