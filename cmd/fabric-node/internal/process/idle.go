package process

import (
	"regexp"
	"slices"
	"strings"
)

// idlePrograms have no work to finish when the command that has started them is gone. Scripts often
// leave one behind unknowingly. docs/reference/processes.md has the same list.
var idlePrograms = []string{"sleep", "ssh-agent", "gpg-agent", "dirmngr", "keyboxd", "scdaemon"}

// tailFollowOption matches the options with which tail never ends, such as -f, -qF and -100f.
var tailFollowOption = regexp.MustCompile(`^(-[qvz\d]*[fF]|--follow)`)

// isIdle reports whether waiting for the program name with these arguments would gain nothing.
func isIdle(name string, args []string) bool {
	if name != "tail" {
		return slices.Contains(idlePrograms, name)
	}
	endsByItself := slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "--pid") })
	return !endsByItself && slices.ContainsFunc(args, tailFollowOption.MatchString)
}

// onlyIdleLeft reports whether the command has processes left, and all of them are idle.
func (c *child) onlyIdleLeft() bool {
	hasWork := func(p proc) bool { return !isIdle(p.name, readArguments(p.pid)) }
	return c.confirm(func(left []proc) bool { return len(left) > 0 && !slices.ContainsFunc(left, hasWork) })
}
