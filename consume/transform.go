package consume

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
)

// These match the tokens of a subject transform's destination that give a partition number, and that copy a wildcard.
var (
	partitionFunction = regexp.MustCompile(`^{{\s*[pP]artition\s*\(([\d\s,]+)\)\s*}}$`)
	wildcardFunction  = regexp.MustCompile(`^(?:{{\s*[wW]ildcard\s*\(\s*(\d+)\s*\)\s*}}|\$(\d+))$`)
)

// newStreamFilter returns the filter that cfg asks for, or nil if the members read the whole stream. It checks cfg against the
// stream's subject transforms.
func newStreamFilter(cfg Config, stream jetstream.StreamConfig) (*consumerecord.Filter, error) {
	f := &consumerecord.Filter{Subjects: names.DropCovered(cfg.Subjects), PartitionToken: cfg.PartitionToken, Partitions: consumerecord.DefaultPartitions}
	if len(f.Subjects) == 0 || f.Subjects[0] == ">" {
		f.Subjects = nil
	}
	if err := checkSubjects(f.Subjects, stream); err != nil {
		return nil, err
	}
	if !f.Partitioned() {
		if f.Subjects == nil {
			return nil, nil
		}
		return f, nil
	}
	f.Partitions = cfg.Partitions
	for _, t := range storedTransforms(stream) {
		n, err := checkTransform(cfg, t)
		if err != nil {
			return nil, err
		}
		f.Partitions = cmp.Or(f.Partitions, n)
		if n > 0 && n != f.Partitions {
			return nil, &ConfigError{"Partitions", fmt.Sprintf("%d partitions are expected, but the stream's transform %q makes %d", f.Partitions, t.Destination, n)}
		}
	}
	if f.Partitions == 0 {
		return nil, &ConfigError{"Partitions", "the stream has no subject transform with {{partition(N, ...)}}; add one, " +
			"or give the number of partitions if the publishers or an account mapping put it into the subjects"}
	}
	return f, nil
}

// storedTransforms returns the transforms whose destinations are subjects as the stream stores them.
func storedTransforms(stream jetstream.StreamConfig) (list []jetstream.SubjectTransformConfig) {
	if stream.SubjectTransform != nil { // it is applied after those of the sources
		return append(list, *stream.SubjectTransform)
	}
	for _, source := range append(slices.Clone(stream.Sources), stream.Mirror) {
		if source != nil {
			list = append(list, source.SubjectTransforms...)
		}
	}
	return list
}

// checkTransform returns how many partitions t makes, or 0 if it has no partition function. It returns an error if the number
// is not where cfg expects it, or if two messages with the same key could get different numbers.
func checkTransform(cfg Config, t jetstream.SubjectTransformConfig) (partitions int, err error) {
	tokens := strings.Split(t.Destination, ".")
	at := slices.IndexFunc(tokens, partitionFunction.MatchString)
	if at < 0 {
		return 0, nil
	}
	if cfg.PartitionToken > len(tokens) || !partitionFunction.MatchString(tokens[cfg.PartitionToken-1]) {
		return 0, &ConfigError{"PartitionToken", fmt.Sprintf("it is %d, but the stream's transform %q puts the partition number into token %d",
			cfg.PartitionToken, t.Destination, at+1)}
	}
	args := partitionArgs(tokens[cfg.PartitionToken-1])
	if args[0] < 1 || args[0] > MaxPartitions {
		return 0, &ConfigError{"Partitions", fmt.Sprintf("the stream's transform %q makes %d partitions, and 1 to %d are possible", t.Destination, args[0], MaxPartitions)}
	}
	if !keyDeterminesPartition(cfg, t, args[1:]) {
		return 0, &ConfigError{"KeyToken", fmt.Sprintf("the stream's transform %q does not compute the partition from token %d alone, so a key would be "+
			"spread over partitions and lose its order; count the tokens in the stored subject, which includes the partition number", t.Destination, cfg.KeyToken)}
	}
	return args[0], nil
}

// keyDeterminesPartition reports whether all messages with the same key have the same values of the hashed wildcards.
func keyDeterminesPartition(cfg Config, t jetstream.SubjectTransformConfig, hashed []int) bool {
	tokens := strings.Split(t.Destination, ".")
	if cfg.KeyToken == 0 || cfg.KeyToken == cfg.PartitionToken { // the key contains the partition number
		return true
	}
	if cfg.KeyToken > len(tokens) {
		return tokens[len(tokens)-1] != ">" // the key is the whole subject, unless the subject can be longer
	}
	key := copiedWildcard(tokens[cfg.KeyToken-1])
	if key == 0 {
		return false
	}
	if len(hashed) == 0 { // the whole subject is hashed
		source := strings.Split(t.Source, ".")
		return !slices.Contains(source, ">") && len(slices.DeleteFunc(source, func(s string) bool { return s != "*" })) == 1
	}
	return !slices.ContainsFunc(hashed, func(wildcard int) bool { return wildcard != key })
}

// partitionArgs returns the arguments of a token that is a partition function: the number of partitions, and the wildcards
// that are hashed. It returns nil for any other token.
func partitionArgs(token string) (args []int) {
	match := partitionFunction.FindStringSubmatch(token)
	if match == nil {
		return nil
	}
	for text := range strings.SplitSeq(match[1], ",") {
		n, _ := strconv.Atoi(strings.TrimSpace(text)) // the server has accepted it
		args = append(args, n)
	}
	return args
}

// copiedWildcard returns which wildcard of the source a token of a destination copies, counted from 1, or 0.
func copiedWildcard(token string) (n int) {
	if match := wildcardFunction.FindStringSubmatch(token); match != nil {
		n, _ = strconv.Atoi(match[1] + match[2])
	}
	return n
}

// checkKeyIsNoPartition returns an error if the key is the partition number of a transform that cfg does not know of. That
// happens when the tokens were counted in the published subject.
func checkKeyIsNoPartition(cfg Config, stream jetstream.StreamConfig) *ConfigError {
	for _, t := range storedTransforms(stream) {
		tokens := strings.Split(t.Destination, ".")
		if cfg.PartitionToken != 0 || cfg.KeyToken == 0 || cfg.KeyToken > len(tokens) || !partitionFunction.MatchString(tokens[cfg.KeyToken-1]) {
			continue
		}
		right := Config{PartitionToken: cfg.KeyToken} // with KeyToken 0, unless a single token determines the partition
		for key := 1; key <= len(tokens) && right.KeyToken == 0; key++ {
			if _, err := checkTransform(Config{PartitionToken: cfg.KeyToken, KeyToken: key}, t); err == nil && key != cfg.KeyToken {
				right.KeyToken = key
			}
		}
		return &ConfigError{"KeyToken", fmt.Sprintf("token %d is the partition number that the stream's transform %q inserts, so unrelated "+
			"messages share a key: set the partition token to %d and the key token to %d", cfg.KeyToken, t.Destination, right.PartitionToken, right.KeyToken)}
	}
	return nil
}

// storedSubjects returns filters for the subjects of the stream's new messages, which may contain
// anyNumber. It returns nil for a mirror or a stream with sources, whose subjects are not known.
func storedSubjects(stream jetstream.StreamConfig) []string {
	if len(stream.Sources) > 0 || stream.Mirror != nil || len(stream.Subjects) == 0 {
		return nil
	}
	stored := stream.Subjects
	if t := stream.SubjectTransform; t != nil {
		stored = slices.DeleteFunc(slices.Clone(stored), func(s string) bool { return names.Covers(cmp.Or(t.Source, ">"), s) })
		stored = append(stored, destinationFilter(t.Destination))
	}
	return stored
}

// checkSubjects returns an error for a filter that cannot match any new message of the stream,
// because a group with such a filter would wait silently.
func checkSubjects(filters []string, stream jetstream.StreamConfig) error {
	stored := storedSubjects(stream)
	if stored == nil {
		return nil
	}
	for _, filter := range filters {
		if !slices.ContainsFunc(stored, func(s string) bool { return filtersOverlap(s, filter) }) {
			return &ConfigError{"Subjects", fmt.Sprintf("%q matches none of the subjects that the stream stores, which are %q", filter, stored)}
		}
	}
	return nil
}

// anyNumber is a wildcard in the result of destinationFilter that matches only numbers.
const anyNumber = "<number>"

// destinationFilter returns a filter that matches all subjects which a transform with this destination produces.
func destinationFilter(destination string) string {
	tokens := strings.Split(destination, ".")
	for i, t := range tokens {
		if partitionFunction.MatchString(t) {
			tokens[i] = anyNumber
		} else if wildcardFunction.MatchString(t) {
			tokens[i] = "*"
		} else if strings.Contains(t, "{{") { // the other functions can produce several tokens
			return strings.Join(append(tokens[:i], ">"), ".")
		}
	}
	return strings.Join(tokens, ".")
}

// filtersOverlap reports whether some subject matches both filters. Only a may contain anyNumber.
func filtersOverlap(a, b string) bool {
	as, bs := strings.Split(a, "."), strings.Split(b, ".")
	for i := range min(len(as), len(bs)) {
		if as[i] == ">" || bs[i] == ">" {
			return true
		}
		isNumber := as[i] == anyNumber && strings.Trim(bs[i], "0123456789") == ""
		if as[i] != bs[i] && as[i] != "*" && bs[i] != "*" && !isNumber {
			return false
		}
	}
	return len(as) == len(bs)
}
