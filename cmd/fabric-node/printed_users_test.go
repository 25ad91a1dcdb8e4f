//go:build unix

package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// workDone is what a task prints for each piece of work.
const workDone = "WORK-DONE"

// A userTask is a column of TestPrintedUsersDoTheirWork: a feature, doctor, or a fix of status.
type userTask struct {
	line    string
	exits   bool // it has done its work if it exits with 0; other tasks print workDone
	shared  bool // other processes compete for the same work
	inGroup bool // it needs a candidate in its group
	prepare func(*securedFabric)
	offer   func(*securedFabric) // supplies a piece of work
}

var userTasks = map[string]userTask{
	"status": {line: "status", exits: true},
	"doctor": {line: "doctor", exits: true},
	"send":   {line: "send root hello --mode acked", exits: true},
	"topic": {
		line:  "run --print --topic prices",
		offer: func(f *securedFabric) { f.send(fabric.Message{Topic: "prices"}) },
	},
	"service": {
		line:  "run --print --serve greet",
		offer: func(f *securedFabric) { f.admin.Anycast(natstest.Within(f.t, time.Second), "greet", []byte(workDone)) },
	},
	"mail": {
		line:    "run --print --mailbox",
		prepare: func(f *securedFabric) { f.createMailbox(f.pid) },
		offer:   func(f *securedFabric) { f.send(fabric.Message{To: fabric.PID(f.pid), Mode: fabric.Durable}) },
	},
	"lock": {line: "lock migrate -- true", exits: true, shared: true},
	"lead": {line: "lead billing -- true", exits: true, shared: true},
	"job":  {line: "cron '@every 1s' billing -- printenv DONE", shared: true},
	// With the default timeout, a failed join would name the subject, and hide a missing warning.
	"group": {line: "balance --timeout 2m -p crawl -- sh -c 'printenv DONE; exec sleep 600'", shared: true, inGroup: true},
	"consume": {
		line: "consume ORDERS --group crawl --key-token 2 -- cat", shared: true, inGroup: true,
		offer: func(f *securedFabric) { f.publishOrder(workDone) },
	},

	"repair":      {line: "fabric repair", exits: true},
	"mail-create": {line: "mail create old", exits: true},
	"mail-delete": {line: "mail delete old --yes", exits: true, prepare: func(f *securedFabric) { f.createMailbox("old") }},
	"remove":      {line: "member remove old", exits: true, prepare: func(f *securedFabric) { f.crashMember("old") }},
	"undrain": {line: "group undrain crawl root", exits: true, prepare: func(f *securedFabric) {
		share(f.t, f.admin, "crawl")
		f.command("group drain crawl root").start().exits(exit.OK)
	}},
	"job-run": {line: "job run billing -- true", exits: true, prepare: func(f *securedFabric) {
		f.command("lead billing --once 1h -- true").start().exits(exit.OK)
	}},
}

// A printedUser is a row of TestPrintedUsersDoTheirWork.
type printedUser struct {
	flags   string      // of the command permissions
	without string      // a subject that is removed from the printed ones
	before  string      // if set, the process starts with the user of these flags, until a reload
	role    fabric.Role // that the process states, if any

	// These are names of tasks, separated by spaces.
	works   string
	either  string // the process works, or names a denied subject
	denied  string // the process names a denied subject, and a healthy peer does the work
	holdsUp string // it names the subject, but the peer may have to wait until the process has ended
}

const fullCandidate = "--candidate --stream ORDERS"

var printedUsers = []printedUser{
	{flags: "--observer", role: fabric.RoleObserver, works: "status doctor send", denied: "mail-create"},
	{flags: "--role observer", role: fabric.RoleMember, works: "status", denied: "service doctor"},
	{flags: "--member --stream ORDERS", role: fabric.RoleMember, works: "status doctor send topic service mail group consume"},
	{flags: "--member", works: "topic", denied: "doctor mail lock lead job group"},
	{
		flags: fullCandidate, role: fabric.RoleCandidate,
		works: "doctor topic service mail lock lead job group consume job-run", denied: "undrain",
	},
	{
		flags: "--admin --stream ORDERS",
		works: "doctor mail lock lead job group consume repair mail-create undrain job-run", denied: "mail-delete remove",
	},

	{
		flags: fullCandidate + " --only-group crawl --only-election billing --only-topic prices --only-service greet",
		role:  fabric.RoleCandidate, works: "doctor topic service lock lead job group consume job-run",
	},
	{flags: fullCandidate + " --only-group other", role: fabric.RoleCandidate, works: "doctor", denied: "group consume"},
	{flags: "--candidate --only-election other", role: fabric.RoleCandidate, works: "doctor", denied: "lead job"},
	{flags: "--member --only-topic other", role: fabric.RoleMember, works: "doctor", denied: "topic"},
	{flags: "--member --only-service other", role: fabric.RoleMember, works: "doctor", denied: "service"},
	{flags: fullCandidate + " --scoped --format jwt", role: fabric.RoleCandidate, works: "doctor mail job group", denied: "consume"},

	// After the reload, the process may no longer release what it holds.
	{before: "--candidate", flags: "--candidate --only-group other", role: fabric.RoleCandidate, holdsUp: "group"},
	{before: "--candidate", flags: "--candidate --only-election other", role: fabric.RoleCandidate, holdsUp: "job"},
}

// usersOfGuides returns a row for each command line with which a guide prints one user.
func usersOfGuides(t *testing.T) (rows []printedUser) {
	commandLine := regexp.MustCompile(`(?m)^fabric-node permissions -k shop (-i .*)$`)
	for page, row := range map[string]printedUser{
		"permissions.md": {role: fabric.RoleMember, works: "doctor service"},
		"streams.md":     {role: fabric.RoleCandidate, works: "doctor consume"},
	} {
		text := natstest.Must(os.ReadFile("../../docs/" + page))(t)
		matches := commandLine.FindAllStringSubmatch(string(text), -1)
		if len(matches) == 0 {
			t.Errorf("%s has no line that matches %s", page, commandLine)
		}
		for _, match := range matches {
			row.flags = strings.ReplaceAll(match[1], "'", "")
			rows = append(rows, row)
		}
	}
	return rows
}

// usersWithoutOneSubject returns a row for each subject of a candidate, with the tasks that use it.
// Some subjects that running work keeps using get a second row, which loses them by a reload.
func usersWithoutOneSubject(t *testing.T) (rows []printedUser) {
	const api, key, fab = "$JS.API.", "$KV.fab_shop_production.", "fab.shop.production."
	reader := "ORDERS." + wire.ConsumersOf("shop", "production", "w").Reader(0)
	const mailbox = "fab_shop_production_mail.mb-w"
	atStart := map[string]printedUser{
		api + "STREAM.INFO.KV_fab_shop_production":    {denied: "lock"},
		api + "STREAM.MSG.GET.KV_fab_shop_production": {denied: "lock"},
		api + "CONSUMER.INFO." + mailbox:              {denied: "mail"},
		api + "CONSUMER.MSG.NEXT." + mailbox:          {denied: "mail"},
		api + "STREAM.INFO.ORDERS":                    {denied: "consume"},
		api + "STREAM.MSG.GET.ORDERS":                 {works: "consume"},
		api + "CONSUMER.CREATE." + reader:             {holdsUp: "consume"},
		api + "CONSUMER.MSG.NEXT." + reader:           {denied: "consume"},
		api + "CONSUMER.DELETE." + reader:             {works: "consume"},

		key + "s.w":     {denied: "group"},
		key + "c.e.*":   {denied: "lead job"},
		key + "e.*.*":   {holdsUp: "job"},
		key + "c.r.g.*": {denied: "group"},
		key + "v.g.*":   {holdsUp: "group"},
		key + "g.*.*":   {works: "group"},
		key + "o.*.*":   {holdsUp: "consume"},
		key + "d.*.*":   {holdsUp: "consume"},
		key + "n._.>":   {denied: "lock"},
		key + "n.w.>":   {works: "job consume"},

		fab + "u.*.w":                     {denied: "send"},
		fab + "g.*.*":                     {denied: "topic"},
		fab + "q.*.* fab.shop.production": {denied: "service"},
	}
	byReload := map[string]printedUser{
		api + "CONSUMER.MSG.NEXT." + mailbox: {denied: "mail"},
		key + "s.w":                          {denied: "group"},
		key + "c.e.*":                        {holdsUp: "job"},
		key + "e.*.*":                        {holdsUp: "job"},
		key + "v.g.*":                        {holdsUp: "group"},
		key + "d.*.*":                        {holdsUp: "consume"},
		fab + "g.*.*":                        {denied: "topic"},
		fab + "q.*.* fab.shop.production":    {denied: "service"},
	}

	addRow := func(row printedUser, subject string) {
		row.flags = fullCandidate
		row.role = fabric.RoleCandidate
		row.without = subject
		rows = append(rows, row)
	}
	printed := printUser(t, fullCandidate).Permissions
	for _, subject := range slices.Concat(printed.Publish.Allow, printed.Subscribe.Allow) {
		row, listed := atStart[subject]
		switch {
		case listed:
			addRow(row, subject)
		case strings.Contains(subject, ".ORDERS."): // a spare name for a consumer
		default:
			addRow(printedUser{either: "mail"}, subject)
		}
	}
	for subject, row := range byReload {
		row.before = fullCandidate
		addRow(row, subject)
	}
	return rows
}

// A process with a user that the command permissions has printed does its work, or names a subject
// that it lacks. Unless its row says so, it keeps no healthy peer from doing that work.
func TestPrintedUsersDoTheirWork(t *testing.T) {
	natstest.Gate(t)
	for _, row := range slices.Concat(printedUsers, usersOfGuides(t), usersWithoutOneSubject(t)) {
		for task := range strings.FieldsSeq(row.works + " " + row.either + " " + row.denied + " " + row.holdsUp) {
			t.Run(row.name()+"/"+task, func(t *testing.T) {
				if row.without != "" {
					natstest.Slow(t)
				}
				t.Parallel()
				row.check(t, task)
			})
		}
	}
}

func (row printedUser) name() string {
	name := row.flags
	if row.without != "" {
		name = "without " + row.without
	}
	if row.before != "" {
		name += " after a reload"
	}
	return name
}

func (row printedUser) user(t *testing.T) *server.User {
	user := printUser(t, row.flags)
	for _, list := range []*server.SubjectPermission{user.Permissions.Publish, user.Permissions.Subscribe} {
		list.Allow = slices.DeleteFunc(list.Allow, func(subject string) bool { return subject == row.without })
	}
	return user
}

// check runs one cell of the table.
func (row printedUser) check(t *testing.T, taskName string) {
	task := userTasks[taskName]
	first := row.user(t)
	if row.before != "" {
		first = printUser(t, row.before)
	}
	f := newSecuredFabric(t, first)
	if task.prepare != nil {
		task.prepare(f)
	}
	if task.inGroup && row.role == fabric.RoleMember {
		task.awaitWork(f, f.command(task.line).start())
	}

	process := f.startAsUser(row.role, task.line)
	var peer *proc
	if row.before != "" {
		task.awaitWork(f, process)
		f.s.Reload(withRestrictedUser(row.user(t)))
		if task.inGroup { // a group that does not change writes nothing
			peer = f.command(task.line).start()
		}
	}

	if slices.Contains(strings.Fields(row.works), taskName) {
		task.awaitWork(f, process)
		if row.without == "" && f.namesDenial(process.log.String()) {
			t.Error("the process works, but complains of a denied subject")
		}
		return
	}

	mayWork := slices.Contains(strings.Fields(row.either), taskName)
	f.offerUntil(task, "the name of a denied subject", func() bool {
		log := process.log.String()
		return f.namesDenial(log) || mayWork && strings.Contains(log, workDone)
	})
	if !task.shared {
		return
	}
	if slices.Contains(strings.Fields(row.holdsUp), taskName) {
		process.kill()
	}
	if peer == nil {
		peer = f.command(task.line).start()
	}
	task.awaitWork(f, peer)
	if taskName == "consume" {
		awaitAllPartitions(f, process, peer)
	}
}

// awaitWork waits until p has done the task. Of offered work, only a new piece counts.
func (task userTask) awaitWork(f *securedFabric, p *proc) {
	f.t.Helper()
	if task.exits {
		p.exits(exit.OK)
		return
	}
	before := 0
	if task.offer != nil {
		before = strings.Count(p.log.String(), workDone)
	}
	f.offerUntil(task, "the work to be done", func() bool { return strings.Count(p.log.String(), workDone) > before })
}

// awaitAllPartitions checks that neither of two consumers holds partitions whose orders wait.
func awaitAllPartitions(f *securedFabric, a, b *proc) {
	const orders = 20
	for range orders {
		f.publishOrder("LAST")
	}
	natstest.Eventually(f.t, "all orders", func() bool { return strings.Count(a.log.String()+b.log.String(), "LAST") >= orders })
}

func TestMemberRemoveAdvisesTheMembersOwnUser(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	f := newSecuredFabric(t, printUser(t, "--admin"))
	f.crashMember("old")
	advised := f.startAsUser(fabric.RoleAdmin, "member remove old").prints(`fabric-node (member remove .*)\n`)[1]

	f.s.Reload(withRestrictedUser(printUser(t, "-i old --member")))
	expect(t, exit.OK, append(strings.Fields(advised), "-s", strings.Replace(f.s.URL(), "//", "//old:p@", 1))...).stderr("removed old")
}

func TestDoctorAsksForTheRole(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	f := newSecuredFabric(t, printUser(t, "--member"))
	unstated := f.startAsUser(0, "doctor")
	stated := f.startAsUser(fabric.RoleAdmin, "doctor")

	unstated.exits(2)
	contains(t, "the report without --role", unstated.log.String(), "doctor -i w --role ROLE")
	if strings.Contains(unstated.log.String(), "--admin") {
		t.Error("without --role, doctor advises making the member an admin")
	}
	stated.exits(2)
	contains(t, "the report for --role admin", stated.log.String(), "permissions -i w --admin")
}

func TestCandidateAsksForAnAdminAfterALostBucket(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	f := newSecuredFabric(t, printUser(t, "--candidate"))
	natstest.Check(t, f.admin.Leave(t.Context()))
	candidate := f.startAsUser(fabric.RoleCandidate, "run --elect billing")
	candidate.prints("w leads")

	natstest.DeleteStream(t, f.js, "KV_fab_shop_production")
	candidate.prints("role admin")
	f.command("run").start()
	candidate.prints("(?s)role admin.*w leads")
}
