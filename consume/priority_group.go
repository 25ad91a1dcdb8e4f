package consume

import (
	"errors"
	"net/http"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// maxPriorityGroupLen is the server's limit for the name of a priority group.
const maxPriorityGroupLen = 16

// setPriorityGroup gives a consumer a random priority group, and returns its name. The consumer
// then refuses the pull requests for any other consumer. The policy has no further effect, because
// no request sets a minimum.
//
// The permissions allow few consumer names, so they are reused. A server that was down or cut off
// runs deleted consumers until it has caught up, and they get the requests for their successors.
// Nothing in a delivery identifies its consumer, so a reader would miss or repeat messages.
func setPriorityGroup(cfg *jetstream.ConsumerConfig) string {
	group := wire.Random(maxPriorityGroupLen)
	cfg.PriorityPolicy = jetstream.PriorityPolicyOverflow
	cfg.PriorityGroups = []string{group}
	return group
}

// mayRefusePriorityGroup reports whether the priority group can be the reason for which a consumer
// was not created. NATS specifies the policy only for explicit acknowledgements (ADR-42). No server
// up to 2.15.4 enforces that, so the error code of such a refusal is unknown.
func mayRefusePriorityGroup(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	if !ok || e.Code != http.StatusBadRequest {
		return false
	}

	// These can end before the retry, which would then succeed without a group for no reason.
	isTemporary := jsapi.IsUnavailable(err) ||
		jsapi.HasCode(err, jetstream.JSErrCodeConsumerExists, jetstream.JSErrCodeMaximumConsumersLimit)
	return !isTemporary
}

// warnWithoutPriorityGroup logs that a consumer was created without a priority group, after the
// server has refused it with one. It logs once for each node, because all its consumers are alike.
func (s streamClient) warnWithoutPriorityGroup(refusal error) {
	host := inside.Host(s.node)
	// The name is never released, so only the first call gets it.
	if _, first := host.Session.Reserve("warning about priority groups"); !first {
		return
	}
	host.Logger.Warn("the server refuses a consumer with a priority group, so consumer groups read without one; "+
		"they can miss or repeat messages when a server returns to its cluster, so upgrade natsfabric or report this",
		"stream", s.name, "server_version", s.js.Conn().ConnectedServerVersion(), "err", refusal)
}
