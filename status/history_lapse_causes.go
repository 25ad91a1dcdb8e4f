package status

import "github.com/natsfabric/natsfabric/internal/kv"

// lapseReasons describe why a process had no lease.
var lapseReasons = map[kv.Trouble]string{
	kv.NoTrouble:  "the process or the server was paused",
	kv.Away:       "no connection to NATS",
	kv.Unanswered: "NATS did not accept writes, as with a frozen server or a full disk",
	kv.NoRoom:     "JetStream had reached a storage limit",
	kv.Denied:     "NATS denied the writes",
	kv.Unserved:   "the bucket was missing, or NATS had no quorum",
}

// outageSymptoms counts the members by what they saw of an outage when their leases expired.
//
// One outage has several symptoms. When a server freezes, most members have given up their
// connections by then, while a few still wait for a reply. When servers lose their majority, the
// members of a stopped server are disconnected, and the others are refused or get no reply.
type outageSymptoms struct {
	away, unanswered, unserved int
}

// symptomOf returns the count for one member, which is zero if its trouble is no such symptom.
func symptomOf(trouble kv.Trouble) outageSymptoms {
	switch trouble {
	case kv.Away:
		return outageSymptoms{away: 1}
	case kv.Unanswered:
		return outageSymptoms{unanswered: 1}
	case kv.Unserved:
		return outageSymptoms{unserved: 1}
	}
	return outageSymptoms{}
}

func (s outageSymptoms) plus(o outageSymptoms) outageSymptoms {
	return outageSymptoms{away: s.away + o.away, unanswered: s.unanswered + o.unanswered, unserved: s.unserved + o.unserved}
}

// cause returns the trouble that explains the outage best, or NoTrouble if nothing was counted. A
// missing reply says the least, because every kind of outage begins with one.
func (s outageSymptoms) cause() kv.Trouble {
	switch {
	case s.unserved > 0 && s.unserved >= s.away:
		return kv.Unserved
	case s.away > 0 && s.away >= s.unanswered:
		return kv.Away
	case s.unanswered > 0:
		return kv.Unanswered
	}
	return kv.NoTrouble
}
