package admin

import (
	"bytes"
	"fmt"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/textfile"
)

// signingFlags say which key signs a user.
type signingFlags struct {
	seedFile string // has the seed of the account's key, or of one of its signing keys
	account  string // the account's public key, if the seed is a signing key's
	scoped   bool   // the signing key has a permissions template, so the user gets no permissions of its own
}

// credentialsFor signs a user with a new key for one process, and returns its credentials. It accepts only
// a valid PID, because under a template a user named * would have everybody's permissions.
func credentialsFor(cfg fabric.Config, s fabric.Scope, by signingFlags) (string, error) {
	name, err := fabric.UserName(cfg.PID)
	if err != nil {
		return "", err
	}
	p, err := cfg.Permissions(s)
	if err != nil {
		return "", err
	}
	text, err := textfile.Read(by.seedFile)
	if err != nil {
		return "", fmt.Errorf("signing key: %w", err)
	}
	defer clear(text)
	trimmed := trimLines(text)
	defer clear(trimmed)
	signer, err := nkeys.ParseDecoratedNKey(trimmed)
	if err != nil { // the error of nkeys does not quote the seed; to be safe, name only the file
		return "", fmt.Errorf("signing key %s: the file holds no seed", by.seedFile)
	}
	defer signer.Wipe()
	user, err := nkeys.CreateUser()
	if err != nil {
		return "", err
	}
	defer user.Wipe()
	public, err := user.PublicKey()
	if err != nil {
		return "", err
	}
	c := jwt.NewUserClaims(public)
	c.Name, c.IssuerAccount = name, by.account
	if by.scoped {
		c.SetScoped(true)
	} else {
		all := p.All()
		c.Pub.Allow, c.Sub.Allow = all.Publish, all.Subscribe
	}
	token, err := c.Encode(signer)
	if err != nil {
		return "", fmt.Errorf("sign the user %s: %w", cfg.PID, err)
	}
	seed, err := user.Seed()
	if err != nil {
		return "", err
	}
	creds, err := jwt.FormatUserConfig(token, seed)
	return string(creds), err
}

// trimLines returns a copy of text without spaces around its lines. They end up there when a key is
// copied from a terminal or a web page, and package nkeys does not accept them.
func trimLines(text []byte) []byte {
	trimmed := make([]byte, 0, len(text)+1) // it never grows, so the caller can clear the only copy
	for line := range bytes.Lines(text) {
		trimmed = append(trimmed, bytes.TrimSpace(line)...)
		trimmed = append(trimmed, '\n')
	}
	return trimmed
}
