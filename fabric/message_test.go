package fabric

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestPublicConstantsMatchTheWireFormat: the names and the limit that users see are those of the wire.
func TestPublicConstantsMatchTheWireFormat(t *testing.T) {
	if Everyone != wire.Everyone || External != wire.External {
		t.Errorf("%q and %q are %q and %q on the wire", Everyone, External, wire.Everyone, wire.External)
	}
	if err := wire.CheckType(strings.Repeat("x", MaxType)); err != nil {
		t.Errorf("a type of MaxType letters: %v", err)
	}
	if err := wire.CheckType(strings.Repeat("x", MaxType+1)); err == nil {
		t.Error("a type of more than MaxType letters is accepted")
	}
}
