package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestReferenceIsUpToDate(t *testing.T) {
	page := natstest.Must(os.ReadFile(filepath.Join("..", "..", "docs", "reference", "cli.md")))(t)
	if strings.ReplaceAll(string(page), "\r\n", "\n") != markdownReference(documentedRoot()) {
		t.Errorf("docs/reference/cli.md differs from the help texts; to regenerate it, run in the repository's root: %s", regenerateReference)
	}
}
