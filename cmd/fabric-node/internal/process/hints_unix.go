//go:build unix

package process

// These are the commands that hints advise.
const (
	shellExample         = "sh -c '...'"
	findProgramCommand   = "command -v"
	showAccessCommand    = "ls -l"
	listProcessesCommand = "pgrep -l -g GROUP"
)
