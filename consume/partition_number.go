package consume

import (
	"hash/fnv"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/names"
)

// A numbering recomputes the partition number that a subject transform gives a message, from the subject as it is stored.
type numbering struct {
	stored string // a filter for the subjects that the transform produces
	hashed []hashedPart
	// separator joins the parts. The server hashes selected wildcards without one, and a whole subject with its dots.
	separator string
}

// A hashedPart is a part of the text that the server hashes: a literal, or tokens of the stored subject.
type hashedPart struct {
	literal string
	index   int  // of the token, from 0, if literal is empty
	rest    bool // the tokens after it are included
}

// numberingsOf returns the numberings of the stream's transforms that put a partition number into the token at position. It
// leaves out those whose input cannot be recovered from the stored subject.
func numberingsOf(stream jetstream.StreamConfig, position int) (list []numbering) {
	for _, t := range storedTransforms(stream) {
		if n, ok := newNumbering(t, position); ok {
			list = append(list, n)
		}
	}
	return list
}

func newNumbering(t jetstream.SubjectTransformConfig, position int) (n numbering, ok bool) {
	tokens := strings.Split(t.Destination, ".")
	if position > len(tokens) || !partitionFunction.MatchString(tokens[position-1]) {
		return n, false
	}
	n.stored = strings.ReplaceAll(destinationFilter(t.Destination), anyNumber, "*")
	// After another function, such as split, a token's index in the stored subject is unknown.
	if i := slices.Index(strings.Split(n.stored, "."), ">"); i >= 0 && tokens[i] != ">" {
		tokens = tokens[:i]
	}
	if position > len(tokens) {
		return n, false
	}
	wildcard := func(number int) hashedPart {
		return hashedPart{index: slices.IndexFunc(tokens, func(t string) bool { return copiedWildcard(t) == number })}
	}
	for _, number := range partitionArgs(tokens[position-1])[1:] {
		n.hashed = append(n.hashed, wildcard(number))
	}
	if len(n.hashed) == 0 { // the whole published subject is hashed
		n.separator = "."
		wildcards := 0
		for text := range strings.SplitSeq(t.Source, ".") {
			switch text {
			case "*":
				wildcards++
				n.hashed = append(n.hashed, wildcard(wildcards))
			case ">", "":
				n.hashed = append(n.hashed, hashedPart{index: slices.Index(tokens, ">"), rest: true})
			default:
				n.hashed = append(n.hashed, hashedPart{literal: text})
			}
		}
	}
	return n, !slices.ContainsFunc(n.hashed, func(part hashedPart) bool { return part.index < 0 })
}

// partitionOf returns the number that a message should have. subject must match n.stored.
func (n numbering) partitionOf(subject string, partitions int) int {
	tokens := strings.Split(subject, ".")
	var parts []string
	for _, part := range n.hashed {
		switch {
		case part.literal != "":
			parts = append(parts, part.literal)
		case part.rest:
			parts = append(parts, tokens[part.index:]...)
		default:
			parts = append(parts, tokens[part.index])
		}
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(strings.Join(parts, n.separator)))
	return int(h.Sum32() % uint32(partitions))
}

// hasWrongNumber reports whether a message of partition part looks like the product of a transform, but no transform would put
// it into that partition.
func hasWrongNumber(numberings []numbering, subject string, part, partitions int) (wrong bool) {
	for _, n := range numberings {
		if names.Matches(subject, n.stored) {
			if n.partitionOf(subject, partitions) == part {
				return false
			}
			wrong = true
		}
	}
	return wrong
}
