package consume

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

const (
	// MaxPartitions is the most partitions that a partitioned stream can have: 1,024. Each has a
	// stored cursor, and one member may need a filter for all of them.
	MaxPartitions = consumerecord.MaxPartitions
	// MaxSubjects is the most filters in Config.Subjects.
	MaxSubjects = 16
)

// noPartition is the partition of a message that the group does not read.
const noPartition = -1

// partitionOfMessage returns the partition of a message in a group with the filter f and so many partitions, or noPartition.
// The records of natsfabric belong to no partition.
func partitionOfMessage(f *consumerecord.Filter, m *Message, partitions int) int {
	if streamrecord.IsMarked(m.Header) {
		return noPartition
	}
	if f != nil && len(f.Subjects) > 0 && !slices.ContainsFunc(f.Subjects, func(s string) bool { return names.Matches(m.Subject, s) }) {
		return noPartition
	}
	if !f.Partitioned() {
		return partitionOf(m.Key, partitions)
	}
	if strings.Count(m.Subject, ".")+1 < f.PartitionToken {
		return noPartition
	}

	text := keyOf(m.Subject, f.PartitionToken)
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || int(n) >= partitions {
		return noPartition
	}
	// Only the form that the server writes is valid: a filter for 7 does not match 07.
	if len(text) > 1 && text[0] == '0' {
		return noPartition
	}
	return int(n)
}

// subjectsOf returns the filters for a consumer that delivers at least the messages of parts, which has no duplicates.
func subjectsOf(f *consumerecord.Filter, parts []int) (filters []string) {
	if !f.Partitioned() || len(parts) == f.Partitions {
		return f.AllSubjects()
	}
	subjects := f.Subjects
	if len(subjects) == 0 {
		subjects = []string{">"}
	}
	for _, part := range parts {
		var narrowed []string
		for _, subject := range subjects {
			narrowed = append(narrowed, narrowFilter(subject, f.PartitionToken, strconv.Itoa(part))...)
		}
		filters = append(filters, names.DropCovered(narrowed)...) // the server refuses a covered filter
	}
	if len(filters) == 0 { // no filter at all would select everything
		return f.Subjects
	}
	return filters
}

// narrowFilter returns filters that match those subjects of filter whose token at position is value.
func narrowFilter(filter string, position int, value string) []string {
	tokens := strings.Split(filter, ".")
	if last := len(tokens) - 1; tokens[last] == ">" && position > last {
		exact := strings.Join(slices.Concat(tokens[:last], slices.Repeat([]string{"*"}, position-1-last), []string{value}), ".")
		return []string{exact, exact + ".>"}
	}
	if position > len(tokens) || tokens[position-1] != "*" && tokens[position-1] != value {
		return nil
	}
	tokens[position-1] = value
	return []string{strings.Join(tokens, ".")}
}

// validFilter reports whether filter is a subject in which wildcards are allowed.
func validFilter(filter string) bool {
	tokens := strings.Split(filter, ".")
	return len(filter) <= maxNameBytes && utf8.ValidString(filter) && !strings.ContainsAny(filter, " \t\r\n\x00") &&
		!slices.Contains(tokens, "") && !slices.Contains(tokens[:len(tokens)-1], ">")
}

// checkFilter checks the fields that select messages, as far as that is possible without the stream.
func (c Config) checkFilter() error {
	switch {
	case c.PartitionToken < 0 || c.PartitionToken > consumerecord.MaxPartitionToken:
		return &ConfigError{"PartitionToken", fmt.Sprintf("%d is not between 0 and %d", c.PartitionToken, consumerecord.MaxPartitionToken)}
	case c.Partitions < 0 || c.Partitions > MaxPartitions:
		return &ConfigError{"Partitions", fmt.Sprintf("%d is not between 0 and %d", c.Partitions, MaxPartitions)}
	case c.Partitions > 0 && c.PartitionToken == 0:
		return &ConfigError{"Partitions", "it is the number of a partitioned stream's partitions, so the partition token must be set too"}
	case len(c.Subjects) > MaxSubjects:
		return &ConfigError{"Subjects", fmt.Sprintf("there are %d filters, and at most %d are possible; use wildcards", len(c.Subjects), MaxSubjects)}
	}
	for _, subject := range c.Subjects {
		if !validFilter(subject) {
			return &ConfigError{"Subjects", fmt.Sprintf("%q is not a subject filter such as orders.*.new or orders.>", truncate(subject, maxNameBytes))}
		}
	}
	return nil
}
