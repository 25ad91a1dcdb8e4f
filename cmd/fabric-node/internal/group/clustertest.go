package group

import (
	"fmt"
	"io"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
)

// ClusterTestName is the name of libcluster's test program. Invoked under that name, fabric-node imitates
// it.
const ClusterTestName = "cluster-test"

// clusterTest prints the lines that the documentation of libcluster's cluster-test shows: those about the
// cluster on stdout and, with -v, the library's log on stderr. The real program uses other words than its
// documentation, and writes everything to stderr. If exact is set, clusterTest does the same.
type clusterTest struct {
	exact   bool
	app     *cli.App
	name    string
	workers int
	last    balance.Share
}

func newClusterTest(a *cli.App, workers int, exact bool) *clusterTest {
	name := a.Opts.Cluster + "/" + a.Opts.Env
	switch {
	case a.Opts.Group == cli.DefaultGroup:
	case exact:
		name = a.Opts.Cluster + "[" + a.Opts.Group + "]/" + a.Opts.Env
	default:
		name = a.Opts.Cluster + "/" + a.Opts.Group + "/" + a.Opts.Env
	}
	return &clusterTest{exact: exact, app: a, name: name, workers: workers, last: balance.Share{First: -1}}
}

// printStatus prints what the program is doing. The line goes to stderr if stdout is used for JSON.
func (c *clusterTest) printStatus(text string) {
	w := c.out()
	if !c.app.Table() {
		if c.app.Opts.Quiet {
			return
		}
		w = c.app.Stderr
	}
	fmt.Fprintln(w, "cluster-test: "+text)
}

// out returns the writer for the lines about the cluster.
func (c *clusterTest) out() io.Writer {
	if c.exact {
		return c.app.Stderr
	}
	return c.app.Stdout
}

// printJoined prints the share that this instance got when it joined.
func (c *clusterTest) printJoined(s balance.Share, passive bool) {
	if passive {
		c.printStatus(fmt.Sprintf("passively-joined a cluster of %d workers", s.Total))
		return
	}
	c.printStatus(fmt.Sprintf("actively-joined a cluster of %d workers (our node is workers #%d-%d)", s.Total, s.First, s.First+s.Workers))
}

// log prints a line of the library's log. Priority 5 is notice, 7 is debug.
func (c *clusterTest) log(priority int, format string, args ...any) {
	if c.app.Opts.Verbose {
		fmt.Fprintf(c.app.Stderr, "libcluster<%d>: "+format+"\n", append([]any{priority}, args...)...)
	}
}

func (c *clusterTest) printShare(s balance.Share, members []balance.Placed, static bool) error {
	if !static {
		c.log(7, "libcluster: nats: re-balancing cluster %s:", c.name)
		next := 0 // once this instance has left, the others close the gap
		for _, m := range members {
			mark, first := " ", -1
			if m.Self {
				mark = "*"
			}
			if m.First >= 0 {
				first = next
				next += m.Workers
			}
			c.log(7, "%s %s [%d]", mark, m.PID, first)
		}
		if s.First < 0 && c.last.First >= 0 {
			c.log(5, "libcluster: nats: this instance is no longer a member of %s", c.name)
		} else {
			c.log(5, "libcluster: nats: cluster %s has re-balanced: new base is %d (was %d), new total is %d (was %d)",
				c.name, s.First, c.last.First, s.Total, c.last.Total)
		}
	}
	workers := s.Workers
	if s.First < 0 && workers == 0 {
		workers = c.workers // after it has left, cluster-test shows how many workers it requested
	}
	c.last = s
	log := "libcluster: re-balanced; this instance has index %d (%d threads) from a total of %d"
	text := "cluster-test: cluster has re-balanced:\n" +
		"   instance index:        %d\n" +
		"   instance thread count: %d\n" +
		"   total thread count:    %d\n"
	if c.exact {
		log = "libcluster: re-balanced; this instance has base index %d (%d workers) from a total of %d"
		text = "cluster-test: cluster has re-balanced:\n" +
			"   first worker index:         %d\n" +
			"   worker count:               %d\n" +
			"   total cluster worker count: %d\n"
	}
	c.log(7, log, s.First, workers, s.Total)
	_, err := fmt.Fprintf(c.out(), text, s.First, workers, s.Total)
	return err
}
