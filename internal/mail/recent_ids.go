package mail

import "strings"

// recentIDs remembers the IDs of the newest messages that this process has received, including held ones.
// It drops the duplicates that the server's deduplication misses, and redeliveries after a lost ack.
type recentIDs struct {
	current, previous map[string]struct{}
}

// idsPerGeneration is the size of each of the two maps, which together need a few MiB and last half a
// minute at the highest message rate. That must outlast the redelivery after a lost ack, which comes after
// a leader election of up to 10 s plus AckWait.
const idsPerGeneration = 65_536

// add remembers id as the newest. It returns true if id was not known.
func (s *recentIDs) add(id string) bool {
	if s.current == nil {
		s.current = make(map[string]struct{})
	}
	_, known := s.previous[id]
	n := len(s.current)
	s.current[strings.Clone(id)] = struct{}{} // clone, or id would keep the message's headers alive
	known = known || len(s.current) == n
	if len(s.current) >= idsPerGeneration { // rotate last, because the lookup needed both maps
		s.previous, s.current = s.current, s.previous
		clear(s.current)
	}
	return !known
}

func (s *recentIDs) remove(id string) {
	delete(s.current, id)
	delete(s.previous, id)
}
