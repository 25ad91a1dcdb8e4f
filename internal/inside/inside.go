// Package inside gives the other packages of this module access to what package fabric does not export: a
// node's session, views and signals.
package inside

import "github.com/natsfabric/natsfabric/internal/roster"

var (
	host   func(node any) *roster.Host
	change func(s roster.Step, epoch uint64) any
)

// Open registers the accessors. Package fabric calls it once during initialization, because this package
// cannot import fabric. hostOf receives a *fabric.Node, and changeOf returns a fabric.Change.
func Open(hostOf func(node any) *roster.Host, changeOf func(s roster.Step, epoch uint64) any) bool {
	host, change = hostOf, changeOf
	return true
}

// Host returns the internals of node, which must be a *fabric.Node. Other packages use them to hold claims
// and follow rosters under the node's session.
func Host(node any) *roster.Host { return host(node) }

// Change converts s, a step to the view with that epoch, to a fabric.Change. The view may be a group's.
func Change[C any](s roster.Step, epoch uint64) C { return change(s, epoch).(C) }
