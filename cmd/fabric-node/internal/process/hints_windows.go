package process

// These are the commands that hints advise. They work in cmd.exe and in PowerShell.
const (
	shellExample         = `cmd /c "..."`
	findProgramCommand   = "where.exe"
	showAccessCommand    = "icacls"
	listProcessesCommand = "tasklist"
)
