package consume

import (
	"testing"
	"time"
)

// The low 32 bits of a minute have the opposite sign.
func TestSignOfSaveEvery(t *testing.T) {
	for interval, valid := range map[time.Duration]bool{time.Minute: true, -time.Minute: false} {
		_, err := Config{Stream: "ORDERS", Group: "billing", SaveEvery: interval}.withDefaults()
		if (err == nil) != valid {
			t.Errorf("SaveEvery %v: %v, want it accepted: %t", interval, err, valid)
		}
	}
}
