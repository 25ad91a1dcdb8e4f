package screen

import (
	"regexp"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"
)

// commandChunk matches a part of a command line that must stay on one line: a word, which may contain quoted spaces, or a
// flag with its value.
var commandChunk = regexp.MustCompile(`(?:-\S+ (?:'[^']*'|[^\s'-]))?(?:\$'(?:\\.|[^'\\])*'|'[^']*'|\\.|\S)*`)

// Advice is like [Hanging] for a text that may end with a fabric-node command. If the text does not fit into one line, the
// command starts on a line of its own. A long command continues after a backslash, so that it can still be pasted into a shell.
func Advice(label, what string, limit int) string {
	what = OneLine(what)
	if limit == 0 || text.StringWidth(label+what) <= limit {
		return label + what + "\n"
	}
	if strings.HasPrefix(what, "fabric-node ") {
		return wrapCommand(label, what, limit)
	}
	sentence, args, ok := strings.Cut(what, ": fabric-node ")
	if !ok {
		return Hanging(label, what, limit)
	}
	return Hanging(label, sentence+":", limit) + wrapCommand(strings.Repeat(" ", text.StringWidth(label)), "fabric-node "+args, limit)
}

// wrapCommand breaks a command between its words. A word that is too long for a line is not broken.
func wrapCommand(label, command string, limit int) string {
	const continuation = ` \`
	var done strings.Builder
	chunks := slices.DeleteFunc(commandChunk.FindAllString(command, -1), func(chunk string) bool { return chunk == "" })
	line := label + chunks[0]
	for i, chunk := range chunks[1:] {
		room := limit - len(continuation)
		if i == len(chunks)-2 { // the last line needs no backslash
			room = limit
		}
		if text.StringWidth(line+" "+chunk) > room {
			done.WriteString(line + continuation + "\n")
			line = strings.Repeat(" ", text.StringWidth(label)+1)
		}
		line += " " + chunk
	}
	return done.String() + line + "\n"
}
