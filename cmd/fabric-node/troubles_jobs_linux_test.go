package main

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// jobTroubles are the troubles of jobs that used to look healthy.
var jobTroubles = []trouble{{
	name: "schedule without a host", often: true,
	begin: func(n *night) func() {
		n.followSchedule("host-a", "UTC").stop()
		return func() { n.runJobAdvice("--yes") }
	},
	problems: `^no host follows the schedule of nightly, so it will not run$`, doctor: 1, alerts: "*", leader: "web-1",
}, {
	name: "two time zones",
	begin: func(n *night) func() {
		n.followSchedule("host-a", "Europe/Berlin")
		odd := n.followSchedule("host-b", "UTC")
		return func() {
			odd.stop()
			n.followSchedule("host-b", "Europe/Berlin")
			n.until("status", `^$`, n.status)
		}
	},
	problems: `^the hosts of nightly disagree on its schedule or time zone.*$`, doctor: 1, alerts: "*", leader: "web-1",
}, {
	name: "slow job", often: true,
	begin: func(n *night) func() {
		command(n.t, n.args("lead", "nightly", "-i", "host-a", "--once", "1h", "--", "sh", "-c", "echo started; exec sleep 1000")...).start().prints("started")
		n.backdateRun("nightly", 10*time.Minute, time.Minute)
		return func() { n.runJobAdvice("--timeout", "1m") }
	},
	problems: `^nightly has been running on host-a for 1\dm, but usually takes 1m$`, doctor: 1, alerts: "*",
	history: `(?m)^nightly was canceled on host-a$`, leader: "web-1",
}}

// followSchedule starts a host of the job nightly, and waits until the fabric shows its time zone.
func (n *night) followSchedule(pid, zone string) *proc {
	p := command(n.t, n.args("cron", "-i", pid, "--timezone", zone, "@yearly", "nightly", "--", "true")...).start()
	untilPrinted(n.t, "Time zone: "+zone, n.args("job", "show", "nightly")...)
	return p
}

// backdateRun makes the current run of a job look as if it had started age ago, after a run that took usual.
func (n *night) backdateRun(name string, age, usual time.Duration) {
	key, js := lease.KeyEntry(name, lease.Runs), n.jetStream()
	stored := must(must(js.KeyValue(n.t.Context(), "fab_shop_production")).Get(n.t.Context(), key))
	var record lease.EntryRecord
	var job election.Job
	natstest.Check(n.t, json.Unmarshal(stored.Value(), &record))
	natstest.Check(n.t, json.Unmarshal([]byte(*record.Text), &job))
	current := job.Runs[0]
	current.Began = current.Began.Add(-age)
	yesterday := current.Due.Add(-24 * time.Hour)
	job.Runs = []election.Run{{Began: yesterday, Due: yesterday, Ended: yesterday.Add(usual), Attempt: 1}, current}
	record.Text = new(string(must(json.Marshal(job))))
	put(n.t, js, key, string(must(json.Marshal(record))))
}

// runJobAdvice runs the command that the only problem advises, with more flags, and waits until the problem is gone.
func (n *night) runJobAdvice(flags ...string) {
	var f status.Fabric
	_, out, _ := runCLI(n.t, n.args("status", "-o", "json")...)
	natstest.Check(n.t, json.Unmarshal([]byte(out), &f))
	_, line, _ := strings.Cut(f.Problems[0].Fix, "fabric-node ")
	p := command(n.t, append(strings.Fields(line), flags...)...)
	p.Env = append(p.Env, "NATS_USER=u", "NATS_PASSWORD=p") // advice never has credentials
	p.start().exits(0)
	n.until("status", `^$`, n.status)
}
