package repo

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// The pages in a release archive link only to files in the archive. .ci/release checks that too, but only at its end.
func TestArchiveLinks(t *testing.T) {
	var patterns []string // of the files and directories of the archive
	for _, m := range regexp.MustCompile(`(?m)^      - "?([\w*./-]+)"?$`).FindAllStringSubmatch(checkout.Read(t, ".goreleaser.yaml"), -1) {
		patterns = append(patterns, m[1])
	}
	archived := func(file string) bool {
		top, _, _ := strings.Cut(file, "/")
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			ok, _ := path.Match(pattern, top)
			return ok || pattern == file
		})
	}
	if !archived("README.md") {
		t.Fatalf("the archive has %q, without the README", patterns)
	}
	link := regexp.MustCompile(`\]\(([^):#\s]+)[)#]`)
	for _, page := range checkout.Documents(t) {
		for _, m := range link.FindAllStringSubmatch(checkout.Read(t, page), -1) {
			if archived(page) && !archived(path.Join(path.Dir(page), m[1])) {
				t.Errorf("%s links to %s, which the archives lack: name the file without a link, or add it in .goreleaser.yaml", page, m[1])
			}
		}
	}
}
