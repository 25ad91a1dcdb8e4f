// Package advice builds the shell commands that errors, logs and problems advise an operator to run.
//
// Operators paste these commands, often into another shell. So a command quotes every name, and states its target in
// flags even where they repeat a default, because flags take precedence over the shell's FABRIC_ variables.
package advice

import (
	"fmt"
	"slices"
	"strings"
)

const program = "fabric-node"

// A Target says which fabric a command acts on, and how to reach it. Commands leave out the flags of empty fields.
//
// A library knows only the cluster and the environment. fabric-node adds the other fields with [Target.Complete] when
// it prints the library's text.
type Target struct {
	Cluster, Env string
	Server       string // URLs without credentials
	Context      string // the name of a NATS context
	PID          string // the PID whose permissions the user has
}

// For returns the target that names a fabric but no server.
func For(cluster, env string) Target { return Target{Cluster: cluster, Env: env} }

// Command returns a fabric-node command line that acts on t:
//
//	t.Command("consumer skip %s %d", group, sequence)
//	t.Command("lead %s -- COMMAND", name)
//
// The template consists of words separated by spaces, with positional arguments before flags. A word that starts with
// % is a formatting verb. It takes the next argument, which is quoted for the shell. The flags of t go at the end,
// or before "--". To name a group, always pass it in the template, because it is not part of t.
func (t Target) Command(template string, args ...any) string {
	words, wrapped := expand(template, args)
	flags := t.fabricFlags() + t.serverFlags()
	if t.PID != "" && !slices.Contains(words, "-i") {
		flags += " -i " + Quote(t.PID)
	}
	return join(program, words, flags, wrapped)
}

// NATS is like [Target.Command] for a command line of the nats tool.
func (t Target) NATS(template string, args ...any) string {
	words, rest := expand(template, args)
	return join("nats", words, t.serverFlags(), rest)
}

// Complete adds the server, context and PID of t to each command in text that [For] built for the same fabric. It
// leaves commands alone that name a server or a context already.
func (t Target) Complete(text string) string {
	marker := t.fabricFlags()
	if marker == "" {
		return text
	}
	var done strings.Builder
	for {
		before, after, found := strings.Cut(text, marker)
		done.WriteString(before)
		if !found {
			return done.String()
		}
		done.WriteString(marker)
		text = after

		start := strings.LastIndex(before, program+" ")
		// Prose may mention the same flags. They belong to a command only if they are its first -k.
		inCommand := start >= 0 && !strings.Contains(before[start:], " -k ")
		longerEnv := after != "" && !strings.ContainsAny(after[:1], " ,;:)\n")
		complete := strings.HasPrefix(after, " -s ") || strings.HasPrefix(after, " --context ") || strings.HasPrefix(after, " -i ")
		if !inCommand || longerEnv || complete {
			continue
		}
		done.WriteString(t.serverFlags())
		if t.PID != "" && !strings.Contains(before[start:], " -i ") {
			done.WriteString(" -i " + Quote(t.PID))
		}
	}
}

func (t Target) fabricFlags() string { return flag("-k", t.Cluster) + flag("-e", t.Env) }

func (t Target) serverFlags() string { return flag("-s", t.Server) + flag("--context", t.Context) }

func flag(name, value string) string {
	if value == "" {
		return ""
	}
	return " " + name + " " + Quote(value)
}

// expand fills in a template, and returns the words that go before and after "--". If a positional argument starts
// with a dash, it moves after "--" together with the positional arguments that follow, so that it is not parsed as a flag.
func expand(template string, args []any) (words, rest []string) {
	var inFlags, afterDash bool
	for word := range strings.FieldsSeq(template) {
		if word == "--" {
			afterDash = true
			continue
		}
		inFlags = inFlags || strings.HasPrefix(word, "-")
		looksLikeFlag := false
		if strings.HasPrefix(word, "%") && len(args) > 0 {
			value := fmt.Sprintf(word, args[0])
			args = args[1:]
			word, looksLikeFlag = Quote(value), strings.HasPrefix(value, "-")
		}
		if afterDash || !inFlags && (looksLikeFlag || len(rest) > 0) {
			rest = append(rest, word)
		} else {
			words = append(words, word)
		}
	}
	return words, rest
}

func join(name string, words []string, flags string, rest []string) string {
	line := name + " " + strings.Join(words, " ") + flags
	if len(rest) > 0 {
		line += " -- " + strings.Join(rest, " ")
	}
	return line
}
