package natstest

import (
	"runtime"
	"strings"
)

// Violations returns the lines of the server's log that report a violation of permissions. It
// leaves out the list of streams on Windows and macOS, which kv.CaseCheck requests there whether or
// not the user may.
func (s *Server) Violations() (lines []string) {
	checksCase := runtime.GOOS == "windows" || runtime.GOOS == "darwin"
	for line := range strings.Lines(s.Logs()) {
		expected := checksCase && strings.Contains(line, ".API.STREAM.NAMES")
		if strings.Contains(line, "Violation") && !expected {
			lines = append(lines, line)
		}
	}
	return lines
}
