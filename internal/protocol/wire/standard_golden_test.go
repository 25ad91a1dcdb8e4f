package wire

import (
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestGoldenStandardMode(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/standard.txt")
	check := func(name string, got any, ok bool, want any) {
		t.Helper()
		if !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("the %s is read as %+v, %v, want %+v", name, got, ok, want)
		}
	}
	const nonce = "0123456789abcdefghijklmnopqrstuvwxyz"
	receiver := nonce[:NonceLen]
	send := LinkPosition{Link: Digest("link"), Seq: 70}

	g.Bytes("names", []byte(HeaderStamp+" "+HeaderMarks+" "+TypePoll+" "+TypeCopy+" "+TypePosition+" "+CodeBroadcastFull))

	wantStamp := Stamp{Broadcast: 100, Oldest: 63, Sends: string(AppendSend(nil, MemberKey("b"), send))}
	stamp, ok := ParseStamp(string(g.Bytes("stamp", []byte(wantStamp.String()))))
	check("stamp", stamp, ok, wantStamp)
	listed, ok := stamp.SendTo(MemberKey("b"))
	check("send in the stamp", listed, ok, send)

	const wantMarks = MarkStandard | MarkBroadcast
	check("code of the marks", ParseMarks(string(g.Bytes("marks", []byte(wantMarks.Code()))), 0), true, wantMarks)
	named, ok := ParseStandardProbe(string(g.Bytes("probe", []byte(StandardProbeType(receiver)))))
	check("probe", named, ok, receiver)

	wantState := Tag{Kind: KindState, Nonce: receiver, Type: CodeBusy, ID: StateID(3), Secret: "0123456789"}
	state, ok := ParseTag(string(g.Bytes("state", wantState.Append(nil))))
	check("tag of a state", state, ok, wantState)
	check("count of nacks", ParseStateID(state.ID), true, uint64(3))

	wantRestart := Tag{Kind: KindMulti, ID: 1}
	restart, ok := ParseTag(string(g.Bytes("restart", wantRestart.Append(nil))))
	check("tag of an empty frame", restart, ok, wantRestart)

	wantPoll := Poll{Nonce: receiver, Serial: 3, Start: 63, Last: 300, Send: send}
	poll, ok := ParsePoll(g.Bytes("poll", wantPoll.Append(nil)))
	check("poll", poll, ok, wantPoll)

	wantCopy := Copy{Nonce: receiver, Number: 64, Frame: AppendItem(nil, &Item{Kind: KindBroadcast, ID: 9, Data: []byte("x")})}
	copied, ok := ParseCopy(g.Bytes("copy", wantCopy.Append(nil)))
	check("copy", copied, ok, wantCopy)

	wantPosition := Position{Nonce: receiver, Poll: 3, First: 2, Next: 64, Lacks: 5, Rejected: 4, NeedsPoll: true}
	position, ok := ParsePosition(g.Bytes("position", wantPosition.Append(nil)))
	check("position", position, ok, wantPosition)
}

func TestGoldenBroadcastGaps(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/broadcast-gaps.txt")
	nonce := "0123456789abcdefghijklmnopqrstuvwxyz"[:NonceLen]
	g.Bytes("names", []byte(TypeWelcome+" "+TypeReceipt+" "+TypeGoodbye))

	wantWelcome := Welcome{Nonce: nonce, Ago: 1500 * time.Millisecond}
	if got, ok := ParseWelcome(g.Bytes("welcome", wantWelcome.Append(nil))); !ok || got != wantWelcome {
		t.Errorf("the welcome is read as %+v, %v, want %+v", got, ok, wantWelcome)
	}
	wantReceipt := Receipt{Nonce: nonce}
	if got, ok := ParseReceipt(g.Bytes("receipt", wantReceipt.Append(nil))); !ok || got != wantReceipt {
		t.Errorf("the receipt is read as %+v, %v, want %+v", got, ok, wantReceipt)
	}
	wantGoodbye := Goodbye{Nonce: nonce, Complete: true}
	if got, ok := ParseGoodbye(g.Bytes("goodbye", wantGoodbye.Append(nil))); !ok || got != wantGoodbye {
		t.Errorf("the goodbye is read as %+v, %v, want %+v", got, ok, wantGoodbye)
	}
}

func TestTruncatedBroadcastGapsAreRefused(t *testing.T) {
	nonce := []byte(Random(NonceLen))
	if got, ok := ParseWelcome(nonce); ok {
		t.Errorf("a welcome without its time is read as %+v, want a refusal", got)
	}
	if got, ok := ParseReceipt(nonce[1:]); ok {
		t.Errorf("a receipt with a short nonce is read as %+v, want a refusal", got)
	}
	if got, ok := ParseGoodbye(nonce); ok {
		t.Errorf("a goodbye without its number is read as %+v, want a refusal", got)
	}
}
