package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// wrapperKey is the annotation with which [AddVerbs] marks a command.
const wrapperKey = "wrapper-with-verbs"

// AddVerbs adds management verbs to a command of the form "lock NAME -- COMMAND". A NAME may be the same as a verb:
// "lock list" lists, but "lock list -- COMMAND" takes the lock that is named list.
func AddVerbs(wrapper *cobra.Command, verbs ...*cobra.Command) {
	if wrapper.Annotations == nil {
		wrapper.Annotations = map[string]string{}
	}
	wrapper.Annotations[wrapperKey] = "true"
	for _, verb := range verbs {
		addVerb(wrapper, verb)
	}
}

// removeVerbsBeforeCommand removes the verbs of [AddVerbs] if args have a command after --. An argument that begins
// with a dash is no command, but the name for a verb, as in "lock show -- -x".
func removeVerbsBeforeCommand(root *cobra.Command, args []string) {
	dash := slices.Index(args, "--")
	if dash < 0 || dash == len(args)-2 && strings.HasPrefix(args[dash+1], "-") {
		return
	}
	for _, c := range root.Commands() {
		if c.Annotations[wrapperKey] != "" {
			c.RemoveCommand(c.Commands()...)
		}
	}
}
