// Package inside gives the packages of this module what package fabric does not show to programs: the session, the views
// and the signals under a node. Programs cannot import it. It also tells a function who has called it.
package inside

import "github.com/natsfabric/natsfabric/internal/roster"

var (
	host   func(node any) *roster.Host
	change func(s roster.Step, epoch uint64) any
)

// Open is called once, by package fabric when it is initialised, as this package cannot import fabric. hostOf is handed
// a *fabric.Node, and changeOf returns a fabric.Change.
func Open(hostOf func(node any) *roster.Host, changeOf func(s roster.Step, epoch uint64) any) bool {
	host, change = hostOf, changeOf
	return true
}

// Host returns what is under node, a *fabric.Node. Packages hold claims and follow rosters with it, under the node's
// session.
func Host(node any) *roster.Host { return host(node) }

// Change returns s, a step to the view with that epoch, as a fabric.Change. The view may be a group's.
func Change[C any](s roster.Step, epoch uint64) C { return change(s, epoch).(C) }
