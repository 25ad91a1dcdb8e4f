package mail

import "strings"

// seen remembers the ids of the newest messages that this process got, those that are held included. If a
// sender repeats a message after the server has forgotten its id, the message is not handed out twice.
type seen struct {
	now, before map[string]struct{}
}

// maxSeen is half of the number of ids that are remembered at most. Twice maxSeen ids need some MiB. At the
// highest rate they are the ids of half a minute. An id must be remembered until the server repeats a message
// whose acknowledgement was lost. The server does that when the stream has a new leader, after up to 10 s,
// and AckWait has passed.
const maxSeen = 65_536

// add remembers id as the newest. It returns true if id was not known.
func (s *seen) add(id string) bool {
	if s.now == nil {
		s.now = make(map[string]struct{})
	}
	_, known := s.before[id]
	n := len(s.now)
	s.now[strings.Clone(id)] = struct{}{} // id is a part of the message's headers, which may be large
	known = known || len(s.now) == n
	if len(s.now) >= maxSeen { // not sooner: id had to be looked for in both maps
		s.before, s.now = s.now, s.before
		clear(s.now)
	}
	return !known
}

func (s *seen) remove(id string) {
	delete(s.now, id)
	delete(s.before, id)
}
