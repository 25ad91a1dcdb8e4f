package embedded

import (
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The directory of an account is named after its ID, which for a post-quantum key is a hash.
func TestResolverCanLookUpAnAccountOfEveryAlgorithm(t *testing.T) {
	o := &server.Options{AccountResolver: &server.MemAccResolver{}}
	for _, algorithm := range nkeys.SignatureAlgorithms() {
		pair := natstest.Must(nkeys.CreatePairWithAlg(nkeys.PrefixByteAccount, algorithm))(t)
		if id := natstest.Must(pair.ID())(t); !hasAccount(o, id) {
			t.Errorf("%s: hasAccount(%q) = false, want true", algorithm, id)
		}
	}
	if hasAccount(o, "SHOP") {
		t.Error(`hasAccount("SHOP") = true, want false`)
	}
}
