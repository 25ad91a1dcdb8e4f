package wire

import "testing"

func TestStampNamesTheSendOfEachMember(t *testing.T) {
	web, shop, twin := MemberKey("web"), MemberKey("shop"), MemberKey("twin")
	webSend, shopSend := LinkPosition{Link: 0, Seq: 1}, LinkPosition{Link: 1<<32 - 1, Seq: 1 << 40}
	list := AppendSend(AppendSend(nil, web, webSend), shop, shopSend)
	list = AppendSend(AppendSend(list, twin, webSend), twin, shopSend)

	tests := []struct {
		name, sends, member string
		want                LinkPosition
		wantKnown           bool
	}{
		{"the first entry", string(list), web, webSend, true},
		{"a later entry", string(list), shop, shopSend, true},
		{"a member without sends", string(list), MemberKey("idle"), LinkPosition{}, true},
		{"two members with one key", string(list), twin, LinkPosition{}, false},
		{"too many members", UnlistedSends, web, LinkPosition{}, false},
	}
	for _, test := range tests {
		sent := Stamp{Broadcast: 70, Oldest: 3, Sends: test.sends}
		stamp, ok := ParseStamp(sent.String())
		if !ok || stamp != sent {
			t.Fatalf("%s: ParseStamp(%q) = %+v, %t, want %+v", test.name, sent, stamp, ok, sent)
		}

		if got, known := stamp.SendTo(test.member); got != test.want || known != test.wantKnown {
			t.Errorf("%s: SendTo = %+v, %t, want %+v, %t", test.name, got, known, test.want, test.wantKnown)
		}
	}
}

// A server may have a max_payload of 16 KiB, of which a message of one part takes three quarters.
func TestLongestStampFitsBesideAMessage(t *testing.T) {
	const largest = 1<<64 - 1
	var list []byte
	for range MaxListedSends {
		list = AppendSend(list, "_4gfFC3-", LinkPosition{Link: 1<<32 - 1, Seq: largest})
	}

	if got := len(Stamp{Broadcast: largest, Oldest: largest, Sends: string(list)}.String()); got > 3500 {
		t.Errorf("the stamp has %d bytes, want at most 3500", got)
	}
}

func TestRepairMessagesSurviveTheWire(t *testing.T) {
	poll := Poll{Nonce: "abc123", Serial: 4, Start: 5, Last: 900, Send: LinkPosition{Link: 7, Seq: 8}}
	if got, ok := ParsePoll(append(poll.Append(nil), "a later field"...)); !ok || got != poll {
		t.Errorf("ParsePoll = %+v, %t, want %+v", got, ok, poll)
	}

	position := Position{Nonce: "abc123", Poll: 1, First: 2, Next: 300, Lacks: 4, Rejected: 5, NeedsPoll: true}
	if got, ok := ParsePosition(position.Append(nil)); !ok || got != position {
		t.Errorf("ParsePosition = %+v, %t, want %+v", got, ok, position)
	}

	got, ok := ParseCopy(Copy{Nonce: "abc123", Number: 200, Frame: []byte("frame")}.Append(nil))
	if !ok || got.Nonce != "abc123" || got.Number != 200 || string(got.Frame) != "frame" {
		t.Errorf("ParseCopy = %+v, %t, want the copy", got, ok)
	}
}

// Whatever parses must parse to the same again, and nothing may panic.
func FuzzStampAndRepair(f *testing.F) {
	f.Add("1.1._a-b-c")
	f.Add("0.0.*")
	f.Add("abc123\x01\x02\x03\x04\x05\x01")
	f.Fuzz(func(t *testing.T, text string) {
		if stamp, ok := ParseStamp(text); ok {
			stamp.SendTo("_a-")
			if again, _ := ParseStamp(stamp.String()); again != stamp {
				t.Errorf("%q: got %+v, want %+v", text, again, stamp)
			}
		}
		if poll, ok := ParsePoll([]byte(text)); ok {
			if again, _ := ParsePoll(poll.Append(nil)); again != poll {
				t.Errorf("%q: got %+v, want %+v", text, again, poll)
			}
		}
		if position, ok := ParsePosition([]byte(text)); ok {
			if again, _ := ParsePosition(position.Append(nil)); again != position {
				t.Errorf("%q: got %+v, want %+v", text, again, position)
			}
		}
		ParseCopy([]byte(text))
	})
}
