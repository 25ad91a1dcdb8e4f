package doctor

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/address"
)

// The advice changes no exit code, and an embedded server does not need it.
func TestDoctorAdvisesANewerSeparateServer(t *testing.T) {
	for server, want := range map[*serverInfo]bool{
		{Name: "separate", Version: "2.15.3"}:              true,
		{Name: "separate", Version: "2.15.4"}:              false,
		{Name: address.OwnServer + "1", Version: "2.15.3"}: false,
	} {
		d := doctor{account: &jetstream.AccountInfo{}, servers: map[string]serverInfo{"id": *server}}

		d.adviseServerUpgrade()

		got := len(d.Found) == 1 && strings.Contains(d.Found[0].Fix, "2.14.11 or 2.15.4")
		if got != want || d.Found.worst() != healthy {
			t.Errorf("%+v: doctor finds %+v, want advice to upgrade: %t, and no warning", *server, d.Found, want)
		}
	}
}
