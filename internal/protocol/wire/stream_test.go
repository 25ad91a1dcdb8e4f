package wire

import (
	"math"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestStreamProbeType(t *testing.T) {
	for _, incarnation := range []uint64{0, 1, 62, math.MaxUint64} {
		typ := StreamProbeType(incarnation)
		if got, ok := ParseStreamProbeType(typ); !ok || got != incarnation || CheckType(typ) != nil {
			t.Errorf("%d is written as %q, and read as %d, %v", incarnation, typ, got, ok)
		}
	}
	for _, typ := range []string{"", "w", "x1", "w01"} {
		if _, ok := ParseStreamProbeType(typ); ok {
			t.Errorf("%q is accepted", typ)
		}
	}
}

func TestGoldenStreamTags(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/wire.txt")
	for name, tag := range map[string]Tag{
		"stream-probe":         {Kind: KindProbe, Type: StreamProbeType(100), Seq: 1},
		"stream-probe-passive": {Kind: KindProbe, Type: StreamProbeType(0), Seq: 1},
		"stream-not-accepted":  {Kind: KindState, Type: CodeNotAccepted},
		"stream-too-many":      {Kind: KindNoLink, Type: CodeTooManyStreams},
	} {
		tag.Nonce, tag.ID, tag.Secret = "n0NcE5", 1, "lInK456789"
		if got, ok := ParseTag(string(g.Bytes(name, tag.Append(nil)))); !ok || got != tag {
			t.Errorf("%s is read as %+v, %v, want %+v", name, got, ok, tag)
		}
	}
}
