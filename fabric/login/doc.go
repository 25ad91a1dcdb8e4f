// Package login finds the NATS server and the credentials of a process, as the command
// fabric-node does. A program that joins a fabric needs one line for it:
//
//	node, err := fabric.Join(ctx, fabric.Config{Cluster: "shop", Login: login.Find})
//
// # Where it looks
//
// The server is the first of these that is set: [fabric.Config].URL, FABRIC_SERVER, the named NATS
// context, NATS_URL, nats://127.0.0.1:4222. A context is named by [Context] or by NATS_CONTEXT. The
// one that "nats context select" chose is never taken by itself.
//
// The credentials are those of the context. NATS_USER, NATS_PASSWORD, NATS_TOKEN, NATS_CREDS,
// NATS_NKEY, NATS_JWT with NATS_SEED, NATS_CERT with NATS_KEY, NATS_CA and NATS_SOCKS_PROXY take
// precedence over them. The same names with FABRIC_CONTROL_ instead of NATS_ are for
// [fabric.Config].Control.
//
// If no credentials are found there, Find looks for those of a server on this machine that the same user
// has started with "fabric-node server", or published with [Save]. Nothing has to be set for that. Other
// users need a context, or a file with credentials.
//
// # Contexts
//
// A context is a file of the nats command. It is named by its name, or by a path that ends in .json. Find
// follows each field, or refuses it by name, so that a process never joins the wrong fabric. Credentials
// can be values, or references of the forms file://PATH, env://NAME, data:;base64,TEXT,
// nsc://OPERATOR/ACCOUNT/USER and op://VAULT/ITEM/FIELD.
//
// Files may have a byte-order mark, or be UTF-16. A line break at the end of a variable or a file is dropped.
//
// # Rotation
//
// Files are read again for each connection. If the credentials of a process are replaced, it reconnects
// with the new ones. The exception is an NKey, which is read only once.
package login
