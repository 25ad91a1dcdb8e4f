package natstest

import "strings"

// Violations returns the lines of the server's log that report a violation of permissions.
func (s *Server) Violations() (lines []string) {
	for line := range strings.Lines(s.Logs()) {
		if strings.Contains(line, "Violation") {
			lines = append(lines, line)
		}
	}
	return lines
}
