package cli

import (
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// These are the advice that several commands pass to [RefusesTTL].
const (
	NoMessageExpiry = "a message has no expiry of its own, so put a deadline into its data"
	NoUndo          = "its effect does not expire, so leave the flag out"
)

// These are the keys of a command's annotations.
const (
	insteadOfTTL      = "instead of ttl"
	ttlIsCommandLease = "ttl is the lease of the command"
)

// RefusesTTL returns the annotations of a command whose result outlasts its process. Other tools
// let such a result expire by --ttl, whereas here the result would stay forever. advice says what
// to use instead.
func RefusesTTL(advice string) map[string]string {
	return map[string]string{insteadOfTTL: advice}
}

// RefusesTTLWithoutCommand is [RefusesTTL], but accepts --ttl as the lease of a COMMAND after --.
func RefusesTTLWithoutCommand(advice string) map[string]string {
	return map[string]string{insteadOfTTL: advice, ttlIsCommandLease: "true"}
}

// checkTTL returns an error if cmd was given --ttl, and has declared that it refuses the flag.
func checkTTL(cmd *cobra.Command, name string) error {
	advice, refuses := cmd.Annotations[insteadOfTTL]
	runsCommand := cmd.Annotations[ttlIsCommandLease] != "" && cmd.ArgsLenAtDash() >= 0
	if !refuses || runsCommand || !cmd.Flags().Changed("ttl") {
		return nil
	}
	return exit.Usagef("%s has no --ttl, which is the lease of a process and lets nothing else expire: %s; "+
		"if you meant the lease, set FABRIC_TTL", name, advice)
}
