package permission

import (
	"bytes"
	"encoding/json"

	"github.com/natsfabric/natsfabric/fabric"
)

// An allowList has the permissions for one direction.
type allowList struct {
	Allow []string `json:"allow"`
}

// A jwtPermissions has the permissions in a user's JWT, or in the template of a signing key.
type jwtPermissions struct {
	Pub allowList `json:"pub"`
	Sub allowList `json:"sub"`
}

func jwtPermissionsOf(p fabric.Permissions) jwtPermissions {
	all := p.All()
	return jwtPermissions{allowList{all.Publish}, allowList{all.Subscribe}}
}

// JWT returns the permissions of one process in the form that a user's JWT has.
func JWT(cfg fabric.Config, s fabric.Scope) (string, error) {
	p, err := cfg.Permissions(s)
	if err != nil {
		return "", err
	}
	return marshalIndented(jwtPermissionsOf(p))
}

// ScopedJWT returns the template of a signing key. Each user that the key signs has its PID as its name.
func ScopedJWT(cfg fabric.Config, s fabric.Scope) (string, error) {
	p, err := cfg.PermissionsTemplate(s)
	if err != nil {
		return "", err
	}
	return marshalIndented(jwtPermissionsOf(p))
}

// marshalIndented prints v as JSON. It does not escape > and *.
func marshalIndented(v any) (string, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	err := enc.Encode(v)
	return b.String(), err
}
