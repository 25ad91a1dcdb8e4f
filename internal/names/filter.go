package names

import (
	"slices"
	"strings"
)

// Covers reports whether the filter wide matches every subject that the filter narrow matches.
func Covers(wide, narrow string) bool {
	w, n := strings.Split(wide, "."), strings.Split(narrow, ".")
	for i, t := range w {
		switch {
		case i == len(n):
			return false
		case t == ">":
			return true
		case n[i] == ">" || t != "*" && t != n[i]:
			return false
		}
	}
	return len(w) == len(n)
}

// DropCovered returns the filters sorted, without duplicates, and without those that another one
// covers. Filters that overlap only in part remain.
func DropCovered(filters []string) []string {
	unique := slices.Compact(slices.Sorted(slices.Values(filters)))
	return slices.DeleteFunc(slices.Clone(unique), func(narrow string) bool {
		return slices.ContainsFunc(unique, func(wide string) bool { return wide != narrow && Covers(wide, narrow) })
	})
}
