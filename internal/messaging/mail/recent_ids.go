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
func (i *recentIDs) add(id string) bool {
	if i.current == nil {
		i.current = make(map[string]struct{})
	}
	_, known := i.previous[id]
	n := len(i.current)
	i.current[strings.Clone(id)] = struct{}{} // clone, or id would keep the message's headers alive
	known = known || len(i.current) == n
	if len(i.current) >= idsPerGeneration { // rotate last, because the lookup needed both maps
		i.previous, i.current = i.current, i.previous
		clear(i.current)
	}
	return !known
}

func (i *recentIDs) has(id string) bool {
	_, current := i.current[id]
	_, previous := i.previous[id]
	return current || previous
}

func (i *recentIDs) remove(id string) {
	delete(i.current, id)
	delete(i.previous, id)
}
