package cli

import "github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"

const (
	noMessageExpiry = "a message has no expiry of its own, so put a deadline into its data"
	noUndo          = "its effect does not expire, so leave the flag out"
)

// lastingCommands have a result that outlasts their process, each with what to use instead of
// --ttl. Other tools let such a result expire by that flag, whereas here it would stay forever.
var lastingCommands = map[string]string{
	"send":      noMessageExpiry,
	"broadcast": noMessageExpiry,
	"publish":   noMessageExpiry,
	"anycast":   noMessageExpiry,

	"value set":    "a value stays until value delete, and what should vanish with a process belongs into the --meta of its member",
	"value delete": noUndo,

	"job pause":  "to end the pause after a time, use --for",
	"job resume": noUndo,
	"job run":    "the run has the lease of the process that hosts the job, so leave the flag out",
	"job cancel": noUndo,
	"job reset":  noUndo,
	"job delete": noUndo,

	"election transfer": noUndo,
	"election resign":   noUndo,
	"election delete":   noUndo,
	"lock revoke":       noUndo,
	"member remove":     noUndo,

	"group drain":   "a member stays drained until group undrain",
	"group undrain": noUndo,
	"group delete":  noUndo,

	"consumer skip":    noUndo,
	"consumer retry":   noUndo,
	"consumer reset":   noUndo,
	"consumer dismiss": noUndo,
	"consumer delete":  noUndo,

	"mail create": "a mailbox stays until mail delete",
	"mail retry":  noUndo,
	"mail purge":  noUndo,
	"mail delete": noUndo,

	"fabric edit":    "to allow longer leases, use --lease",
	"fabric backup":  "a backup stays until you delete its file",
	"fabric restore": noUndo,
	"fabric repair":  noUndo,
	"fabric prune":   "to choose what counts as unused, use --older-than",
	"fabric delete":  noUndo,

	"permissions":    noUndo,
	"server init":    noUndo,
	"server export":  noUndo,
	"server migrate": noUndo,
	"server remove":  noUndo,
}

// checkTTL returns an error if the named command must not be given --ttl.
func checkTTL(command string) error {
	advice, lasts := lastingCommands[command]
	if !lasts {
		return nil
	}
	return exit.Usagef("%s has no --ttl, which is the lease of a process and lets nothing else expire: %s; "+
		"if you meant the lease, set FABRIC_TTL", command, advice)
}
