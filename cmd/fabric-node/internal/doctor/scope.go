package doctor

// The checks in this file find out which permissions the user is meant to have, so that doctor does
// not advise removing a deliberate restriction.

import (
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// checkDefaultRole reports whether the user's permissions can be compared with those of d.Role. If
// that is admin only by default, and the user clearly is no admin, it asks for the role instead.
func (d *doctor) checkDefaultRole() bool {
	if d.App.Opts.RoleGiven {
		return true
	}

	needs := kv.NeedsOf(kv.Name(d.App.Opts.Cluster, d.App.Opts.Env), d.ep.Domain)
	onlyForAdmins := fabric.Subjects{Publish: append(needs.Create, needs.Write(">"))}
	if !d.deniesAll(d.ctl, onlyForAdmins) {
		return true
	}
	d.Found.add("permissions", Critical, "name the role of this user, and give its process the same --role: "+d.App.Command("doctor -i %s --role ROLE", d.pid),
		"the default role is admin, but this user is not an admin: for example, it may not publish %q", needs.Create[0])
	return false
}

// checkNarrowing returns needed without the subjects that an --only flag of the command permissions
// has taken from this user. Such a flag replaces all wildcard subjects of its kind, so it is still
// a mistake if the user lacks only some of them.
func (d *doctor) checkNarrowing(cfg fabric.Config, needed fabric.Permissions) fabric.Permissions {
	anyName := []string{"x"}
	for _, kind := range []struct {
		name  string
		scope fabric.Scope
	}{
		{name: "group", scope: fabric.Scope{Groups: anyName}},
		{name: "election", scope: fabric.Scope{Elections: anyName}},
		{name: "topic", scope: fabric.Scope{Topics: anyName}},
		{name: "service", scope: fabric.Scope{Services: anyName}},
	} {
		kind.scope.Role = d.Role
		kind.scope.Streams = d.streams
		narrowed, err := cfg.Permissions(kind.scope)
		if err != nil {
			continue // a stored name of a stream is invalid, so the full list is checked
		}

		messages := subtract(needed.Messages, narrowed.Messages)
		control := subtract(needed.Control, narrowed.Control)
		roleHasKind := len(messages.Publish)+len(control.Publish) > 0
		if !roleHasKind || !d.deniesAll(d.nc, messages) || !d.deniesAll(d.ctl, control) {
			continue
		}

		needed.Messages = subtract(needed.Messages, messages)
		needed.Control = subtract(needed.Control, control)
		d.Found.add("permissions", healthy, "make sure that its permissions name each "+kind.name+" that the process uses",
			"this user may use only certain %ss, or none, and doctor cannot tell which", kind.name)
	}
	return needed
}

// deniesAll reports whether the server denies each of the subjects.
func (d *doctor) deniesAll(nc *nats.Conn, subjects fabric.Subjects) bool {
	return !slices.ContainsFunc(subjects.Publish, func(s string) bool { return d.mayPublish(nc, s) }) &&
		!slices.ContainsFunc(subjects.Subscribe, func(s string) bool { return d.maySubscribe(nc, s) })
}

// subtract returns the subjects of a that b does not list.
func subtract(a, b fabric.Subjects) fabric.Subjects {
	without := func(list, unwanted []string) []string {
		return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return slices.Contains(unwanted, s) })
	}
	return fabric.Subjects{Publish: without(a.Publish, b.Publish), Subscribe: without(a.Subscribe, b.Subscribe)}
}
