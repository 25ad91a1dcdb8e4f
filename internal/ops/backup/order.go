package backup

import (
	"maps"
	"slices"
)

// A copyOrder follows one rule: what says that work is done is copied before what the work has
// read or written. The file may then repeat work, but never counts work whose results it lacks.
type copyOrder struct {
	// originsFirst has all streams, in the order of the manifest.
	originsFirst []*Stream
	// cycle names a stream that would have to be copied before itself, or is empty.
	cycle string

	// progress has the bucket, and then the streams that store a position in another stream:
	// outputs of groups, mirrors, and streams with sources. The end of a chain comes first.
	progress []*Stream
	// queues has the streams in which a message's absence says that it was handled, such as mail.
	queues []*Stream
	// plain has all others.
	plain []*Stream
}

// newCopyOrder sorts streams, whose first is the bucket. inputs has the streams that the groups of
// each output stream read.
func newCopyOrder(streams []*Stream, inputs map[string][]string) (o copyOrder) {
	byName := map[string]*Stream{}
	follows := map[string][]string{}
	maps.Copy(follows, inputs) // a chain continues through a stream that is omitted
	for _, s := range streams {
		origins, _ := s.Config.Origins()
		byName[s.Name] = s
		follows[s.Name] = append(origins, inputs[s.Name]...)
	}

	// A depth-first search adds each stream after those that it follows.
	entered := map[string]bool{}
	added := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if entered[name] {
			if !added[name] {
				o.cycle = name
			}
			return
		}
		entered[name] = true
		for _, earlier := range follows[name] {
			if earlier != name { // a position in the same stream is of the same instant
				visit(earlier)
			}
		}
		added[name] = true
		if s := byName[name]; s != nil {
			o.originsFirst = append(o.originsFirst, s)
		}
	}
	for _, s := range streams {
		visit(s.Name)
	}

	o.progress = []*Stream{o.originsFirst[0]} // the bucket is visited first, and follows nothing
	for _, s := range slices.Backward(o.originsFirst[1:]) {
		switch {
		case s.Config.IsQueue():
			o.queues = append(o.queues, s)
		case len(follows[s.Name]) > 0:
			o.progress = append(o.progress, s)
		default:
			o.plain = append(o.plain, s)
		}
	}
	return o
}

// bulkPasses returns the streams in the order of the passes that only bring the final ones close
// together. The bucket changes the most.
func (o copyOrder) bulkPasses() []*Stream {
	return slices.Concat(o.plain, o.progress, o.queues, o.progress[:1])
}

// finalPasses returns the streams in the order in which to copy what is new in them at the end.
func (o copyOrder) finalPasses() []*Stream {
	// Queues come twice, because they both say what is done and receive what work has sent.
	return slices.Concat(o.queues, o.progress, o.queues, o.plain)
}
