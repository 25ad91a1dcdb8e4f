package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestVersionNamesTheLatestReleaseOfTheChangelog(t *testing.T) {
	changelog := natstest.Must(os.ReadFile("../../CHANGELOG.md"))(t)
	release := regexp.MustCompile(`(?m)^## (\d\S+) `).FindSubmatch(changelog)[1]

	if got, want := versions().text(), ", after release "+string(release)+"\n"; !strings.Contains(got, want) {
		t.Errorf("version prints %q, want %q in it", got, want)
	}
}
