package consumer

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// guessedConsumeVerbs are words that users put after consume, and the verbs of consumer that they mean.
var guessedConsumeVerbs = map[string]string{
	"lag": "show", "show": "show", "list": "list", "skip": "skip", "retry": "retry", "reset": "reset", "dismiss": "dismiss", "delete": "delete",
}

// HintAtVerbs makes a failure of "consume lag" and its like point to the verb of consumer. They cannot be aliases,
// because a stream may have such a name.
func HintAtVerbs(consume, consumer *cobra.Command) {
	addHint := func(err error) error {
		verb, _, _ := consumer.Find([]string{guessedConsumeVerbs[consume.Flags().Arg(0)]})
		if err == nil || verb == consumer || consume.ArgsLenAtDash() >= 0 {
			return err
		}
		hinted := exit.Error{Code: exit.Code(err), Err: err}
		if e, ok := errors.AsType[*exit.Error](err); ok {
			hinted.Err = e.Err
		}
		hinted.Hint = "did you mean: " + consumer.CommandPath() + " " + verb.Use
		return &hinted
	}
	checkArgs, flagError := consume.Args, consume.FlagErrorFunc()
	consume.Args = func(cmd *cobra.Command, args []string) error {
		if err := checkArgs(cmd, args); err != nil {
			return addHint(exit.AsUsage(err, cmd.CommandPath()))
		}
		return nil
	}
	consume.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return addHint(flagError(cmd, err)) })
}
