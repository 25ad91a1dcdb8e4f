package bench

import "testing"

func TestOnLoopback(t *testing.T) {
	for list, want := range map[string]bool{
		"": true, "localhost": true, "127.0.0.1:4222": true, "nats://u:p@127.0.0.2:1": true, "[::1]:4222": true, "tls://[::1]": true,
		"nats://127.0.0.1,nats://localhost:1": true,
		"nats://127.0.0.1,nats://a":           false, "a:4222": false, "nats://10.0.0.1": false, "localhost.example": false, "127.0.0.1.example": false,
		"nats://127.0.0.1@a": false, "nats://%": false, "0.0.0.0": false,
	} {
		if got := onLoopback(list); got != want {
			t.Errorf("onLoopback(%q) = %v, want %v", list, got, want)
		}
	}
}

func TestBenchFigures(t *testing.T) {
	for x, want := range map[float64][2]string{
		0.5268: {"0.53", "0.53"}, 5.17: {"5.17", "5.17"}, 12.345: {"12.3", "12.3"}, 861.2: {"861", "861"},
		1727: {"1.73k", "1727"}, 1_490_000: {"1.49M", "1490000"},
	} {
		rate, each := (Result{Unit: "messages/s"}).Short(x), (Result{Unit: msPerOp}).Short(x)
		if rate != want[0] || each != want[1] {
			t.Errorf("%v is shown as %s and %s, want %s and %s", x, rate, each, want[0], want[1])
		}
	}
	if got := rounded(2.3908230981); got != 2.391 {
		t.Errorf("rounded: %v", got)
	}
}
