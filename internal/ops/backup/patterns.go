package backup

// This file decides about the streams that neither the fabric nor its consumer groups use.

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
)

// wildcard stands for any text in a pattern. No stream has it in its name.
const wildcard = "*"

// maxListedStreams limits how many streams an error names.
const maxListedStreams = 10

func isPattern(name string) bool { return strings.Contains(name, wildcard) }

// matches reports whether stream has the name, or fits it as a pattern.
func matches(name, stream string) bool {
	// These two are allowed in the name of a stream, so they must not be special.
	pattern := strings.NewReplacer("?", `\?`, "[", `\[`).Replace(name)
	ok, _ := path.Match(pattern, stream) // a valid name has no other special character
	return ok
}

// specificity says how exactly the best of the names or patterns in list describes stream. It is 0
// if none does, and higher for a name than for any pattern.
func specificity(list []string, stream string) (best int) {
	if slices.Contains(list, stream) {
		return len(stream) + 2
	}
	for _, pattern := range list {
		if matches(pattern, stream) {
			best = max(best, 1+len(strings.ReplaceAll(pattern, wildcard, "")))
		}
	}
	return best
}

// matchPatterns returns the streams that the patterns of Extra choose. If one of Omit matches too,
// the more specific decides, and in doubt the stream is copied.
func (src Source) matchPatterns(ctx context.Context) ([]string, error) {
	if !slices.ContainsFunc(src.Extra, isPattern) {
		return nil, nil
	}
	streams, err := src.Client.ListStreams(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the streams for the patterns of --stream: %w", err)
	}
	streams = slices.DeleteFunc(streams, names.IsFabricStream)

	for _, pattern := range src.Extra {
		isMatch := func(stream string) bool { return matches(pattern, stream) }
		if isPattern(pattern) && pattern != wildcard && !slices.ContainsFunc(streams, isMatch) {
			src.Warn("no stream matches --stream %q; check the pattern", pattern)
		}
	}
	return slices.DeleteFunc(streams, func(stream string) bool {
		wanted := specificity(src.Extra, stream)
		return wanted == 0 || wanted < specificity(src.Omit, stream)
	}), nil
}

// CheckComplete returns an error if the account has a stream that is not in the backup, is of no
// fabric, and matches neither Extra nor Omit. A backup cannot tell whose such a stream is, and it
// would be wrong to guess either way. The error then wraps [ErrUnnamedStreams].
func (src Source) CheckComplete(ctx context.Context, saved *Manifest) error {
	if slices.Contains(src.Omit, wildcard) {
		return nil // this needs no permission to list the streams
	}
	streams, err := src.Client.ListStreams(ctx)
	if err != nil {
		return fmt.Errorf("%w, because they cannot be listed: %v", ErrUnnamedStreams, err)
	}

	named := slices.Concat(src.Extra, src.Omit)
	unnamed := slices.DeleteFunc(streams, func(stream string) bool {
		return saved.Stream(stream) != nil || names.IsFabricStream(stream) || specificity(named, stream) > 0
	})
	if len(unnamed) == 0 {
		return nil
	}
	if more := len(unnamed) - maxListedStreams; more > 0 {
		unnamed = append(unnamed[:maxListedStreams], fmt.Sprintf("and %d more", more))
	}
	return fmt.Errorf("%w: %s", ErrUnnamedStreams, strings.Join(unnamed, ", "))
}
