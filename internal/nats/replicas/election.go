package replicas

import "time"

const (
	// MaxElectionTime is how long nats-server takes to replace a stream's lost leader, unless the
	// vote splits.
	MaxElectionTime = 9 * time.Second

	// EarlyElectionsKey is set to "true" in the server metadata of an embedded server that holds
	// early elections. Every account can read that metadata, and unlike a tag it has no effect on
	// the placement of streams.
	EarlyElectionsKey = "natsfabric.early_elections"
)
