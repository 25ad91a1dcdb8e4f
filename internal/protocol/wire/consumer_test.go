package wire

import (
	"slices"
	"testing"
)

// Printed permissions contain these names, so they must never change.
func TestConsumerNames(t *testing.T) {
	count, read := ConsumersOf("shop", "production", "web-1.example").Needs("$JS.API.", "ORDERS")
	if want := "$JS.API.CONSUMER.CREATE.ORDERS.fab-3flgl8cegw7el-c1"; !slices.Contains(count, want) {
		t.Errorf("count = %q, want %s among them", count, want)
	}
	if want := "$JS.API.CONSUMER.MSG.NEXT.ORDERS.fab-3flgl8cegw7el-r9"; !slices.Contains(read, want) {
		t.Errorf("read = %q, want %s among them", read, want)
	}
}
