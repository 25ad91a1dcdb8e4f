package mail

import "strings"

// recentIDs remembers the ids of the newest messages that this process got, those that are held included. If a
// sender repeats a message after the server has forgotten its id, the message is not handed out twice.
type recentIDs struct {
	current, previous map[string]struct{}
}

// idsPerGeneration is half of the number of ids that are remembered at most. Twice maxSeen ids need some MiB. At the
// highest rate they are the ids of half a minute. An id must be remembered until the server repeats a message
// whose acknowledgement was lost. The server does that when the stream has a new leader, after up to 10 s,
// and AckWait has passed.
const idsPerGeneration = 65_536

// add remembers id as the newest. It returns true if id was not known.
func (s *recentIDs) add(id string) bool {
	if s.current == nil {
		s.current = make(map[string]struct{})
	}
	_, known := s.previous[id]
	n := len(s.current)
	s.current[strings.Clone(id)] = struct{}{} // id is a part of the message's headers, which may be large
	known = known || len(s.current) == n
	if len(s.current) >= idsPerGeneration { // not sooner: id had to be looked for in both maps
		s.previous, s.current = s.current, s.previous
		clear(s.current)
	}
	return !known
}

func (s *recentIDs) remove(id string) {
	delete(s.current, id)
	delete(s.previous, id)
}
