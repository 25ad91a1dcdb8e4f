package conn

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// ErrJWTExpired explains a refused login. The server says only "Authorization Violation".
var ErrJWTExpired = errors.New("the user's JWT has expired")

// userClaims are the fields of a user's JWT that concern its connection.
type userClaims struct {
	Issued  int64 `json:"iat"`
	Expires int64 `json:"exp"`
	NATS    struct {
		Bearer bool `json:"bearer_token"`
	} `json:"nats"`
}

// readClaims decodes the user's JWT without verifying it. userJWT may be nil.
func readClaims(userJWT nats.UserJWTHandler) (claims userClaims, ok bool) {
	if userJWT == nil {
		return claims, false
	}
	token, err := userJWT()
	parts := strings.Split(token, ".")
	if err != nil || len(parts) != 3 {
		return claims, false
	}

	payload, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err != nil {
		return claims, false
	}
	err = json.Unmarshal(payload, &claims)
	return claims, err == nil
}

// JWTValidity returns when the user's JWT was issued and when it expires, without verifying it. ok
// is false if there is no readable JWT, or if it never expires. userJWT may be nil.
func JWTValidity(userJWT nats.UserJWTHandler) (issued, expires time.Time, ok bool) {
	claims, ok := readClaims(userJWT)
	if !ok || claims.Expires <= 0 {
		return issued, expires, false
	}
	return time.Unix(claims.Issued, 0), time.Unix(claims.Expires, 0), true
}

// ExplainLogin adds [ErrJWTExpired] to the error of a connection attempt, if that is its cause.
func ExplainLogin(err error, userJWT nats.UserJWTHandler) error {
	if !errors.Is(err, nats.ErrAuthorization) {
		return err
	}
	_, expires, ok := JWTValidity(userJWT)
	if !ok || time.Now().Before(expires) {
		return err
	}
	return fmt.Errorf("%w: %w (valid until %s)", err, ErrJWTExpired, expires.UTC().Format(time.RFC3339))
}
