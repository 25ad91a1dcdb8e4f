package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// routesTimeout limits the wait for the servers' lists of routes, because one of them may be frozen.
const routesTimeout = 2 * time.Second

// A routeTable has, for each server that has replied, the names of those to which it has a route.
type routeTable map[string][]string

// A link is a pair of servers, in the order of their names.
type link [2]string

// checkRoutes reports the pairs of running servers that have no route to each other. NATS does not
// forward a message through a third server, so their clients cannot reach each other, although the
// cluster has a majority and every server is healthy. nc is a connection of the system user. It
// returns the names of the running servers, or nil if they are unknown.
func (d *doctor) checkRoutes(ctx context.Context, nc *nats.Conn) []string {
	if nc.ConnectedClusterName() == "" {
		return []string{replicas.PrintableName(nc.ConnectedServerName())}
	}
	table, err := readRoutes(ctx, nc)
	if err != nil {
		d.Found.add("routes", Unknown, "allow the system user to publish to $SYS.REQ.SERVER.PING.ROUTEZ, or check whether the server is overloaded",
			"the servers do not list their routes: %v", err)
		return nil
	}

	d.brokenLinks = table.brokenLinks()
	for _, l := range d.brokenLinks {
		d.Found.add("routes", Warning, l.fix(), "%s and %s have no route to each other, although other servers reach both: "+
			"their members cannot exchange messages", l[0], l[1])
	}
	if len(d.brokenLinks) == 0 && len(table) > 1 {
		d.Found.add("routes", healthy, "", "%d servers have routes to each other", len(table))
	}
	return table.running()
}

func (l link) fix() string {
	return fmt.Sprintf("let %s and %s reach each other's cluster port: check the firewall, the routes and their logs", l[0], l[1])
}

// linkFix returns the fix for a broken link of the named server, or of any server if the name is "".
// It returns "" if there is no such link. A server behind one looks as if it were down.
func (d *doctor) linkFix(server string) string {
	for _, l := range d.brokenLinks {
		if server == "" || slices.Contains(l[:], server) {
			return l.fix()
		}
	}
	return ""
}

// running returns the names of the running servers, sorted. A server is running if another has a
// route to it, even if its own reply cannot arrive.
func (t routeTable) running() []string {
	names := slices.Collect(maps.Keys(t))
	for _, peers := range t {
		names = append(names, peers...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// brokenLinks returns the missing routes between running servers, sorted.
func (t routeTable) brokenLinks() []link {
	running := t.running()
	lacks := func(from, to string) bool {
		peers, replied := t[from]
		return replied && !slices.Contains(peers, to)
	}

	var broken []link
	for i, a := range running {
		for _, b := range running[i+1:] {
			if lacks(a, b) || lacks(b, a) {
				broken = append(broken, link{a, b})
			}
		}
	}
	return broken
}

// readRoutes asks nc's server and its peers for their routes.
func readRoutes(ctx context.Context, nc *nats.Conn) (routeTable, error) {
	request, err := json.Marshal(map[string]any{"cluster": nc.ConnectedClusterName(), "exact_match": true})
	if err != nil {
		return nil, err
	}
	replies, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return nil, err
	}
	defer replies.Unsubscribe()
	if err := nc.PublishRequest("$SYS.REQ.SERVER.PING.ROUTEZ", replies.Subject, request); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, routesTimeout)
	defer cancel()
	own, table := replicas.PrintableName(nc.ConnectedServerName()), routeTable{}
	isSilent := func(server string) bool { _, replied := table[server]; return !replied }
	for isSilent(own) || slices.ContainsFunc(table[own], isSilent) {
		m, err := replies.NextMsgWithContext(ctx)
		if errors.Is(err, context.DeadlineExceeded) && !isSilent(own) {
			break
		}
		if err != nil {
			return nil, err
		}
		table.add(m.Data)
	}
	return table, nil
}

// add stores one server's reply. It ignores an error, as if the server had not replied.
func (t routeTable) add(reply []byte) {
	var r struct {
		Server struct {
			Name string `json:"name"`
		} `json:"server"`
		Data *struct {
			Routes []struct {
				Peer string `json:"remote_name"`
			} `json:"routes"`
		} `json:"data"`
	}
	if json.Unmarshal(reply, &r) != nil || r.Data == nil {
		return
	}

	var peers []string
	for _, route := range r.Data.Routes {
		if route.Peer != "" && route.Peer != r.Server.Name { // a route has no name until its handshake ends
			peers = append(peers, replicas.PrintableName(route.Peer))
		}
	}
	t[replicas.PrintableName(r.Server.Name)] = peers
}
