package main

import (
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"
)

// guaranteeRow matches a guarantee and the list of its tests.
var guaranteeRow = regexp.MustCompile(`(?m)^\| \[(.+?)\]\(.+?\) \| (.+) \|`)

// skippedGuarantees returns a line for each skipped test or subtest of a guarantee in page. It
// leaves out the tests that are marked for a longer run, because those are skipped every time, and
// TestGuaranteesAreTested checks that each guarantee has another.
func skippedGuarantees(page string, results iter.Seq[result]) (lines []string) {
	rows := guaranteeRow.FindAllStringSubmatch(page, -1)
	for res := range results {
		if res.action != "skip" {
			continue
		}
		reason := skipReason(res.output)
		if strings.HasPrefix(reason, "takes long") {
			continue
		}

		function, _, _ := strings.Cut(res.test, "/")
		for _, row := range rows {
			if strings.Contains(row[2], "`"+function+"`") {
				lines = append(lines, fmt.Sprintf("NOT FULLY TESTED: the guarantee %q, because %s was skipped: %s", row[1], res.test, reason))
			}
		}
	}
	slices.Sort(lines)
	return lines
}
