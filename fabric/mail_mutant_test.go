package fabric_test

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestMailMutants has deliberately broken variants of durable messages, which the tests must catch:
//
//	go test ./fabric -run MailMutants -mutate -v -timeout 30m
func TestMailMutants(t *testing.T) {
	variant := func(name, file, old, broken, pkg, run string) natstest.Mutant {
		return natstest.Mutant{Name: name, File: file, Old: old, New: broken, Suites: []natstest.Suite{{Pkg: pkg, Run: run}}}
	}
	const in = "internal/mail/"
	natstest.Mutants(t, "..", *mutate, []natstest.Mutant{
		variant("an id is looked for in one generation", in+"seen.go",
			"	return !known\n", "	return !known || n == 0\n", "./internal/mail", "Seen"),
		variant("a batch is acknowledged before its last message", in+"batch.go",
			"	if b.left == 0 && r.has(b.rec) {", "	if b.left <= 1 && r.has(b.rec) {", "./fabric", "MailFrame$"),
		variant("the memory of a batch is used again too soon", in+"batch.go",
			"	if b.held == 0 && b.next == len(b.messages) {\n", "	if b.held == 0 && b.next == len(b.messages) {\n		r.memories.Put(b.memory)\n", "./fabric", "MailFramesUseMemory"),
		variant("a message that crashes its receivers takes its batch along", in+"batch.go",
			"		r.storeAttempt(b)\n", "", "./fabric", "MailFrameCrashes"),
		variant("the next process does not learn what is done", in+"spared.go",
			"			tried[i] = wasDone\n", "", "./fabric", "MailFrameAfterLeave"),
		variant("every refusal is definite", in+"write.go",
			"	case w.open == 0:\n", "	case w.open >= 0:\n", "./fabric", "MailRefusedAgain"),
		variant("a question to a stream without a leader is waited for", in+"write.go",
			"soon, cancel := context.WithTimeout(ctx, repeatEvery)", "soon, cancel := context.WithCancel(ctx)", "./fabric", "MailAfterElection"),
		variant("a record is repeated while it is on its way", in+"write.go",
			"		err = s.awaitArrival(ctx, w)\n", "", "./fabric", "MailOnNarrowLink"),
		variant("all large records leave at once", in+"window.go",
			"	if size <= maxItem {", "	if size >= 0 {", "./fabric", "MailOnNarrowLink"),
		variant("a mailbox asks for all at once", in+"pull.go",
			"max(min(p.bytes, fetchBytes),", "max(fetchBytes,", "./fabric", "MailboxOnNarrowLink"),
		variant("a mailbox is as patient as the lease is long", "fabric/mail.go",
			"AckWait: min(lease, maxAckWait)", "AckWait: lease", "./fabric", "MailAfterLoss"),
	})
}
