package checkout

import (
	"regexp"
	"strings"
	"testing"
)

var codeSpan = regexp.MustCompile("`([^`]+)`")

// RemovedNames returns the names that the next release removes or changes incompatibly, which the
// baselines therefore accept. They are in code font under "Removed", in the changelog's section
// "Unreleased". .ci/api reads the same list.
func RemovedNames(t *testing.T) map[string]bool {
	t.Helper()
	return removedNames(Read(t, "CHANGELOG.md"))
}

func removedNames(changelog string) map[string]bool {
	_, unreleased, _ := strings.Cut(changelog, "\n## Unreleased\n")
	unreleased, _, _ = strings.Cut(unreleased, "\n## ")
	_, removed, _ := strings.Cut(unreleased, "\n### Removed\n")
	removed, _, _ = strings.Cut(removed, "\n### ")

	names := map[string]bool{}
	for _, match := range codeSpan.FindAllStringSubmatch(removed, -1) {
		names[match[1]] = true
	}
	return names
}
