package status

// Codes of problems with jobs.
const (
	CodeJobFailed      Code = "job_failed"      // the last run returned an error
	CodeJobAbandoned   Code = "job_abandoned"   // too many processes in a row crashed during the last run
	CodeJobMissed      Code = "job_missed"      // no process was running when the job was due
	CodeJobNotStarted  Code = "job_not_started" // a process could not start the job, and no other has run it
	CodeJobInterrupted Code = "job_interrupted" // a run was interrupted, and no process has resumed it
	CodeJobOverdue     Code = "job_overdue"     // the job should have started again by now
	CodeJobOverrunning Code = "job_overrunning" // a run is still in progress when the next one is due
	CodeJobNameClash   Code = "job_name_clash"  // two different jobs use one name
)
