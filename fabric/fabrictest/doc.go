// Package fabrictest runs a fabric inside a test. It starts a real NATS server in the test's process, opens no port, and
// cleans up when the test ends. Tests can crash a node, cut it off, and restart the server:
//
//	func TestFailover(t *testing.T) {
//		fabrictest.FakeTime(t, func(t *testing.T) {
//			f := fabrictest.New(t)
//			for _, pid := range []fabric.PID{"a", "b"} {
//				node, result := f.Join(pid), make(chan error, 1)
//				go func() { result <- runBilling(t.Context(), node) }()
//				t.Cleanup(func() { t.Log(pid, "has stopped:", <-result) })
//			}
//			...
//			f.Crash("a")
//			time.Sleep(10 * time.Second) // takes milliseconds
//			...
//		})
//	}
//
// The nodes are ordinary [fabric.Node] values, so they work with the packages election, balance,
// lock and consume. Their log goes to the test's output. If the test fails, the end of the server's
// log goes there too.
//
// # Fake time
//
// A failover takes as long as a lease, which is 5 s by default. Under [FakeTime] a failover takes
// milliseconds, and a busy machine cannot make a lease expire. Without FakeTime everything works in
// real time, and tests may run in parallel.
package fabrictest
