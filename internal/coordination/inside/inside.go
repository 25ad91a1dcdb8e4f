// Package inside gives the other packages of this module access to what package fabric does not export: a
// node's session, views and signals.
package inside

import "github.com/natsfabric/natsfabric/internal/coordination/roster"

// A Node is a *fabric.Node. This package cannot name that type, because fabric imports it.
type Node interface{ Host() *roster.Host }

// Host returns the internals of node. Other packages use them to hold claims and follow rosters under the
// node's session. They call this function because the method is deprecated for programs.
func Host(node Node) *roster.Host { return node.Host() }
