package doctor

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// A JWT that is issued for at most shortJWTLife must be renewed by a program. It is reported only
// in the last tenth of its life, because the warning would otherwise never end.
const shortJWTLife = 30 * time.Minute

// checkJWT reports when a user's JWT expires, as early as for a certificate. what names the JWT.
func (d *doctor) checkJWT(what string, userJWT nats.UserJWTHandler) {
	issued, expires, ok := conn.JWTValidity(userJWT)
	if !ok {
		return
	}

	notice := minCertificateLife
	if life := expires.Sub(issued); life <= shortJWTLife {
		notice = life / 10
	}

	date, left := expires.UTC().Format(time.RFC3339), time.Until(expires)
	if left >= notice {
		d.Found.add("credentials", healthy, "", "%s is valid until %s", what, date)
		return
	}
	d.Found.add("credentials", Warning, cli.RenewJWTHint, "%s expires in %s, at %s; the server then disconnects its processes", what, screen.Age(left), date)
}
