package consume

// States outlast the settings that have given their keys a meaning. This file describes those
// settings, and tells which keys they can produce.

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
)

// maxKeyFormSubjectBytes limits KeyForm.Subjects, so that the record fits wherever a state does.
const maxKeyFormSubjectBytes = 512

// newKeyForm describes the keys of a group. filter is that of its start record.
func newKeyForm(cfg Config, filter *consumerecord.Filter, stream jetstream.StreamConfig) consumerecord.KeyForm {
	form := consumerecord.KeyForm{Input: cfg.Stream, KeyToken: cfg.KeyToken, Numbers: transformedNumbers(stream)}
	if subjects := filter.AllSubjects(); subjects != nil {
		form.Input = consumerecord.CursorStream(cfg.Stream, &consumerecord.Filter{Subjects: subjects})
	}

	if form.Numbers == nil && filter.Partitioned() {
		// The publishers or a mapping insert the number, and have moved the key in an unknown way.
		form.Numbers = []consumerecord.PartitionNumber{{Token: filter.PartitionToken, Partitions: filter.Partitions}}
	} else {
		form.PublishedToken = publishedToken(cfg.KeyToken, stream)
	}

	if subjects := storedSubjects(stream); len(strings.Join(subjects, " ")) <= maxKeyFormSubjectBytes {
		for _, subject := range subjects {
			form.Subjects = append(form.Subjects, strings.ReplaceAll(subject, anyNumber, "*"))
		}
	}
	return form
}

// transformedNumbers returns the partition numbers that the stream's transforms insert, sorted.
func transformedNumbers(stream jetstream.StreamConfig) (list []consumerecord.PartitionNumber) {
	for _, t := range storedTransforms(stream) {
		for i, token := range strings.Split(t.Destination, ".") {
			args := partitionArgs(token)
			if args == nil {
				continue
			}
			var hashed []string
			for _, wildcard := range args[1:] {
				hashed = append(hashed, strconv.Itoa(wildcard))
			}
			list = append(list, consumerecord.PartitionNumber{Token: i + 1, Partitions: args[0], Hashed: strings.Join(hashed, ",")})
		}
	}
	slices.SortFunc(list, func(a, b consumerecord.PartitionNumber) int {
		return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Partitions, b.Partitions), cmp.Compare(a.Hashed, b.Hashed))
	})
	return slices.Compact(list)
}

// publishedToken returns the position that a token of the stored subjects had when they were
// published, or 0 if the stream's settings do not tell.
func publishedToken(token int, stream jetstream.StreamConfig) int {
	t := stream.SubjectTransform
	switch {
	case token == 0 || len(stream.Sources) > 0 || stream.Mirror != nil:
		return 0
	case t == nil:
		return token
	}
	filter := cmp.Or(t.Source, ">")
	if slices.ContainsFunc(stream.Subjects, func(s string) bool { return !names.Covers(filter, s) }) {
		return 0 // only some subjects are transformed
	}

	source, destination := strings.Split(filter, "."), strings.Split(t.Destination, ".")
	if token >= len(destination) && destination[len(destination)-1] == ">" {
		return len(source) + token - len(destination)
	}
	if token > len(destination) {
		return 0
	}
	wanted, wildcards := copiedWildcard(destination[token-1]), 0
	for i, text := range source {
		if text != "*" {
			continue
		}
		wildcards++
		if wildcards == wanted {
			return i + 1
		}
	}
	return 0
}

// keyChange says why the states that were stored under the form old would get other keys under the
// form next. It returns "" if they keep their keys, or if the settings do not tell.
func keyChange(old, next consumerecord.KeyForm) string {
	sameNumbers := slices.Equal(old.Numbers, next.Numbers)
	isNumber := func(form consumerecord.KeyForm) bool {
		return slices.ContainsFunc(form.Numbers, func(n consumerecord.PartitionNumber) bool { return n.Token == form.KeyToken })
	}

	switch {
	case old.KeyToken == 0 && next.KeyToken != 0:
		return "their keys are whole subjects, as with the key token 0"
	case old.KeyToken != 0 && next.KeyToken == 0, isNumber(old) != isNumber(next):
		return fmt.Sprintf("their keys were token %d of subjects with %s", old.KeyToken, describeNumbers(old.Numbers))
	case old.KeyToken == 0 || isNumber(old):
		if sameNumbers {
			return ""
		}
		return "their keys come from subjects with " + describeNumbers(old.Numbers)
	case old.Input != next.Input:
		return "" // the key may have another place in other subjects
	}

	otherToken := sameNumbers && old.KeyToken != next.KeyToken
	if old.PublishedToken != 0 && next.PublishedToken != 0 {
		otherToken = old.PublishedToken != next.PublishedToken
	}
	if !otherToken {
		return ""
	}
	return fmt.Sprintf("their keys were token %d of subjects with %s (if the publishers have moved the key, "+
		"name its new subjects in Config.Subjects)", old.KeyToken, describeNumbers(old.Numbers))
}

func describeNumbers(numbers []consumerecord.PartitionNumber) string {
	var parts []string
	for _, n := range numbers {
		parts = append(parts, fmt.Sprintf("%d partitions in token %d", n.Partitions, n.Token))
	}
	return cmp.Or(strings.Join(parts, " and "), "no partition number")
}

// checkKey returns a *NameError if no message can have key. stored is the result of storedSubjects.
func checkKey(key string, keyToken int, stored []string) error {
	isToken := keyToken > 0 && !strings.Contains(key, ".")
	isSubject := keyOf(key, keyToken) == key && // a subject with fewer tokens is its own key
		(stored == nil || slices.ContainsFunc(stored, func(filter string) bool { return filtersOverlap(filter, key) }))

	var why string
	switch {
	case slices.Contains(strings.Split(key, "."), "") || strings.ContainsAny(key, " \t\r\n"):
		why = "a key comes from a subject, which has no white space and no empty token; give it as the subject has it"
	case isToken || isSubject:
		return nil
	case keyToken == 0:
		why = "the group's keys are whole subjects as its stream stores them, so give such a subject"
	default:
		why = fmt.Sprintf("the group's key is token %d of a subject, and so ends at its first dot; "+
			"encode the dots when you publish, and give the encoded key", keyToken)
	}
	return names.NewError("key", key, why)
}
