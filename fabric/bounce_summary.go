package fabric

import "strings"

// maxNamedBounces limits how many messages of each category a bounceSummary names.
const maxNamedBounces = 3

// A bounceSummary is the form in which Drain reports undeliverable messages. It wraps the same
// errors as the result of a Flush, but its text has only the first few of each category. A program
// that never calls Flush collects them for as long as it runs, and then logs the error of Drain.
type bounceSummary struct{ errs []error }

// summarizeBounces returns the list of errors that a flush has found as a bounceSummary. It returns
// any other error unchanged.
func summarizeBounces(found error) error {
	list, ok := found.(interface{ Unwrap() []error })
	if !ok {
		return found
	}
	return &bounceSummary{errs: list.Unwrap()}
}

func (s *bounceSummary) Error() string {
	var counts bounceCounts
	var lines []string
	for _, err := range s.errs {
		category := bounceCategory(err)
		counts[category]++
		if counts[category] <= maxNamedBounces {
			lines = append(lines, err.Error())
		}
	}

	if len(lines) < len(s.errs) {
		lines = append(lines, "and more like these, at any time since the last Flush; "+
			"set Config.OnUndeliverable to learn of each at once")
	}
	return strings.Join(lines, "\n")
}

func (s *bounceSummary) Unwrap() []error { return s.errs }
