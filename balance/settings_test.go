package balance

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

func TestDecideSettings(t *testing.T) {
	const (
		plain  = "partitions"
		strict = "partitions-strict"
		zones  = "zones"
	)
	type state int
	const (
		joins     state = iota // it has joined a second ago, and is not in the view
		waited                 // the same, but two leases ago
		restarted              // it joins, and the view has the ended predecessor of its PID
		runs                   // the view has admitted it
		refused                // the view has refused it
		watches                // it is in the view, and passive
		reserved               // it has ended, and its share is reserved
		suspected              // it seems to have crashed, but its lease has not expired
	)
	type process struct {
		state state
		kind  string
		parts int
	}

	// The view has 8 partitions. The processes are called a, b and c, from the oldest to the
	// newest. The last one coordinates, with a lease of 5 s.
	for _, tt := range []struct {
		name      string
		kind      string // of the view; "" if there is none
		fixed     bool
		processes []process
		want      string
	}{
		{name: "all agree", kind: plain,
			processes: []process{{runs, plain, 8}, {joins, plain, 8}},
			want:      "partitions/0"},
		{name: "the oldest decides in a new group",
			processes: []process{{joins, strict, 8}, {joins, "", 0}, {joins, strict, 8}},
			want:      "partitions-strict/0 b:0s"},
		{name: "a wrong newcomer is refused at once", kind: plain,
			processes: []process{{joins, strict, 8}, {runs, plain, 8}},
			want:      "partitions/0 a:0s"},
		{name: "a wrong coordinator waits, with its release", kind: plain,
			processes: []process{{runs, plain, 8}, {joins, strict, 8}, {joins, strict, 8}},
			want:      "partitions/0 b:9s c:9s"},
		{name: "a third kind does not wait", kind: plain,
			processes: []process{{runs, plain, 8}, {joins, zones, 8}, {joins, strict, 8}},
			want:      "partitions/0 b:0s c:9s"},
		{name: "the wait ends", kind: plain,
			processes: []process{{runs, plain, 8}, {waited, strict, 8}},
			want:      "partitions/0 b:0s"},
		{name: "nobody waits for the kind of a passive coordinator", kind: plain,
			processes: []process{{runs, plain, 8}, {joins, strict, 8}, {watches, strict, 8}},
			want:      "partitions/0 b:0s"},
		{name: "a passive member follows", kind: plain,
			processes: []process{{watches, plain, 8}, {joins, strict, 8}},
			want:      "partitions-strict/0"},
		{name: "a suspected holder keeps a strict kind", kind: strict,
			processes: []process{{suspected, strict, 8}, {joins, plain, 8}},
			want:      "partitions-strict/0 b:9s"},
		{name: "a suspected holder keeps no other kind", kind: plain,
			processes: []process{{suspected, plain, 8}, {joins, strict, 8}},
			want:      "partitions-strict/0"},
		{name: "a reservation loses to a newcomer", kind: strict,
			processes: []process{{reserved, strict, 8}, {joins, plain, 8}},
			want:      "partitions/0 a:0s"},
		{name: "a reservation wins against a passive member", kind: strict,
			processes: []process{{reserved, strict, 8}, {watches, "", 0}},
			want:      "partitions-strict/0"},

		{name: "any count is admitted unless it is fixed", kind: plain,
			processes: []process{{runs, plain, 8}, {joins, plain, 5}},
			want:      "partitions/0"},
		{name: "a wrong count is refused at once", kind: plain, fixed: true,
			processes: []process{{joins, plain, 16}, {runs, plain, 8}},
			want:      "partitions/8 a:0s"},
		{name: "a new coordinator keeps the count", kind: plain, fixed: true,
			processes: []process{{runs, plain, 8}, {joins, plain, 8}, {joins, plain, 16}},
			want:      "partitions/8 c:9s"},
		{name: "a restarted coordinator keeps the count", kind: plain, fixed: true,
			processes: []process{{runs, plain, 8}, {restarted, plain, 16}},
			want:      "partitions/8 b:9s"},
		{name: "a refused coordinator keeps the count", kind: plain, fixed: true,
			processes: []process{{runs, plain, 8}, {refused, plain, 16}},
			want:      "partitions/8 b:0s"},
		{name: "a passive coordinator keeps the count", kind: plain, fixed: true,
			processes: []process{{runs, plain, 8}, {watches, plain, 16}},
			want:      "partitions/8"},
		{name: "a member from before the group grew stays", kind: plain, fixed: true,
			processes: []process{{runs, plain, 4}, {runs, plain, 8}, {joins, plain, 5}},
			want:      "partitions/8 c:9s"},
		{name: "it also stays under a coordinator of another kind", kind: plain, fixed: true,
			processes: []process{{runs, plain, 4}, {joins, strict, 8}},
			want:      "partitions/8 b:9s"},
		{name: "a running coordinator restores its count", kind: plain, fixed: true,
			processes: []process{{runs, plain, 8}, {runs, plain, 4}},
			want:      "partitions/4 a:0s"},
		{name: "only running members keep the count", kind: strict, fixed: true,
			processes: []process{{reserved, strict, 8}, {watches, strict, 8}, {joins, strict, 5}},
			want:      "partitions-strict/5 a:0s"},
		{name: "a change of the count continues", kind: strict, fixed: true,
			processes: []process{{suspected, strict, 8}, {runs, strict, 5}, {joins, strict, 5}},
			want:      "partitions-strict/5"},
	} {
		before := &roster.View{}
		if tt.kind != "" {
			before = &roster.View{Epoch: 1, Kind: tt.kind, Units: 8}
		}
		p := viewPlanner{ended: map[membershipID]bool{}, uptime: map[membershipID]time.Duration{}}
		var members []*roster.Member
		for i, proc := range tt.processes {
			m := &roster.Member{PID: string(rune('a' + i)), Inc: uint64(10 + i)}
			m.Request = roster.Request{Kind: proc.kind, Parts: proc.parts, Passive: proc.state == watches}
			m.Away = proc.state == reserved
			listed := *m
			uptime := 2 * ttl
			switch proc.state {
			case joins:
				uptime = time.Second
			case restarted:
				uptime = time.Second
				listed.Inc = 1
			case refused:
				listed.Refused = true
			case runs, reserved, suspected:
				listed.Slots = fmt.Sprint(i)
			}

			if proc.state != joins && proc.state != waited {
				before.Members = append(before.Members, &listed)
			}
			if proc.state != suspected {
				members = append(members, m)
			}
			p.uptime[membershipOf(m)] = uptime
			p.ended[membershipOf(&listed)] = proc.state == reserved || proc.state == restarted
			p.coordinator = coordinatorSettings{
				pid: m.PID, kind: m.Kind, partitions: m.Parts, fixed: tt.fixed, passive: m.Passive, refusalDelay: 2 * ttl,
			}
		}

		d := p.decideSettings(before, members)
		words := []string{fmt.Sprintf("%s/%d", d.kind, d.fixedPartitions)}
		for _, m := range members {
			if delay, ok := d.refusals[m.PID]; ok {
				words = append(words, fmt.Sprintf("%s:%v", m.PID, delay))
			}
		}
		if got := strings.Join(words, " "); got != tt.want {
			t.Errorf("%s: kind/count and refusals = %q, want %q", tt.name, got, tt.want)
		}
	}
}
