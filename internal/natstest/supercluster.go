package natstest

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"
)

// StartSupercluster starts NATS clusters of the given sizes in this process, and joins them by
// gateways. Bytes take delay from one to another. For processes, set [Setup].Regions.
func StartSupercluster(t testing.TB, delay time.Duration, regions ...int) *Cluster {
	t.Helper()
	n := 0
	for _, size := range regions {
		n += size
	}
	return newCluster(t, n, Setup{Regions: regions, GatewayDelay: delay}, newInProcessHost)
}

// RegionName returns the name of the NATS cluster that is a region. Regions are numbered from 0.
func (c *Cluster) RegionName(region int) string {
	if len(c.setup.Regions) == 0 {
		return "natstest"
	}
	return fmt.Sprint("region", region)
}

// MembersOf returns the members of a region, running or not.
func (c *Cluster) MembersOf(region int) (members []int) {
	for _, nd := range c.nodes {
		if nd.region == region {
			members = append(members, nd.index)
		}
	}
	return members
}

// RegionURL returns the addresses of the members of a region, separated by commas.
func (c *Cluster) RegionURL(region int) string {
	var urls []string
	for _, i := range c.MembersOf(region) {
		urls = append(urls, c.URLAt(c.Addr(i)))
	}
	return strings.Join(urls, ",")
}

// Gateways returns, for each member, the proxy of the connections that other regions make to it. A
// connection carries messages to that member, and subscriptions back. Cutting all of the proxies
// separates every region from the others.
func (c *Cluster) Gateways() (proxies []*Proxy) {
	for _, nd := range c.nodes {
		if nd.gatewayProxy != nil {
			proxies = append(proxies, nd.gatewayProxy)
		}
	}
	return proxies
}

// HealGateways ends all faults of the [Cluster.Gateways], and restores their delay.
func (c *Cluster) HealGateways() {
	for _, p := range c.Gateways() {
		p.Heal()
		p.Delay(c.setup.GatewayDelay)
	}
}

// assignRegions gives each node of a supercluster its region and its gateway.
func (c *Cluster) assignRegions() error {
	if len(c.setup.Regions) == 0 {
		return nil
	}
	var regionOf []int
	for region, size := range c.setup.Regions {
		for range size {
			regionOf = append(regionOf, region)
		}
	}
	if len(regionOf) != len(c.nodes) {
		return fmt.Errorf("the regions have %d members, want %d", len(regionOf), len(c.nodes))
	}

	ports, err := freePorts(len(c.nodes))
	if err != nil {
		return err
	}
	for i, nd := range c.nodes {
		nd.region = regionOf[i]
		nd.gateway = ports[i]
		nd.gatewayProxy = NewProxy(c.t, fmt.Sprint("127.0.0.1:", nd.gateway), c.setup.Seed+uint64(1000+i))
	}
	c.HealGateways()
	return nil
}

// gatewayConfig returns the gateway block of the configuration, if the node needs one. The node
// advertises its proxy, so that no server discovers an address that bypasses it.
func (c *Cluster) gatewayConfig(nd *node) string {
	if nd.gatewayProxy == nil {
		return ""
	}
	var remotes []string
	for region := range c.setup.Regions {
		var urls []string
		for _, i := range c.MembersOf(region) {
			urls = append(urls, "nats://"+c.nodes[i].gatewayProxy.Addr())
		}
		remotes = append(remotes, fmt.Sprintf("{ name: %s, urls: [ %s ] }", c.RegionName(region), strings.Join(urls, ", ")))
	}
	return fmt.Sprintf("\ngateway { name: %s, listen: \"127.0.0.1:%d\", advertise: %q, gateways: [ %s ] }",
		c.RegionName(nd.region), nd.gateway, nd.gatewayProxy.Addr(), strings.Join(remotes, ", "))
}

// checkGateways returns an error unless the member is connected to that many other regions. A
// member is healthy without these connections.
func (nd *node) checkGateways(ctx context.Context, want int) error {
	if want == 0 {
		return nil
	}
	page, err := nd.readMonitor(ctx, "gatewayz")
	if err != nil {
		return err
	}
	var gateways struct {
		Outbound map[string]json.RawMessage `json:"outbound_gateways"`
	}
	if err := json.Unmarshal(page, &gateways); err != nil {
		return err
	}
	if got := len(gateways.Outbound); got < want {
		return fmt.Errorf("%s is connected to %d other regions, want %d", nd.name, got, want)
	}
	return nil
}
