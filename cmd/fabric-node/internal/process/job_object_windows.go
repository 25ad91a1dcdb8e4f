package process

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"unsafe"

	"golang.org/x/sys/windows"
)

// maxListedProcesses limits processIDs. Stopping a job object and waiting for it have no limit.
const maxListedProcesses = 1024

// A jobObject contains a process and all its descendants. Windows kills them when the handle is
// closed, and so also when fabric-node is killed.
//
// No process may leave it. With JOB_OBJECT_LIMIT_BREAKAWAY_OK, one could work beside a successor.
type jobObject struct {
	handle windows.Handle
	first  windows.Handle // stays open, so that no other command gets the PID of the first process
}

// jobAccounting is JOBOBJECT_BASIC_ACCOUNTING_INFORMATION.
type jobAccounting struct {
	_               [4]int64  // processor times
	_               [2]uint32 // page faults, and processes so far
	activeProcesses uint32
	_               uint32 // processes that have exceeded a limit
}

// jobProcessList is JOBOBJECT_BASIC_PROCESS_ID_LIST.
type jobProcessList struct {
	_      uint32 // processes in the job object
	listed uint32
	pids   [maxListedProcesses]uintptr
}

// resumeInJobObject puts a process that was started suspended into a new job object, and resumes
// it. The caller must close the result.
func resumeInJobObject(pid uint32) (_ *jobObject, err error) {
	job := &jobObject{}
	defer func() {
		if err != nil {
			job.close()
		}
	}()

	job.handle, err = windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, os.NewSyscallError("CreateJobObject", err)
	}
	if err := job.killOnClose(); err != nil {
		return nil, err
	}

	job.first, err = windows.OpenProcess(windows.PROCESS_SET_QUOTA|windows.PROCESS_TERMINATE, false, pid)
	if err != nil {
		return nil, os.NewSyscallError("OpenProcess", err)
	}
	if err := windows.AssignProcessToJobObject(job.handle, job.first); err != nil {
		return nil, os.NewSyscallError("AssignProcessToJobObject", err)
	}

	if err := resumeProcess(pid); err != nil {
		return nil, err
	}
	return job, nil
}

func (j *jobObject) killOnClose() error {
	var limits windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	return withAddress(&limits, func(address uintptr, size uint32) error {
		_, err := windows.SetInformationJobObject(j.handle, windows.JobObjectExtendedLimitInformation, address, size)
		return os.NewSyscallError("SetInformationJobObject", err)
	})
}

// kill terminates all processes, and does not wait for them.
func (j *jobObject) kill(exitCode uint32) error {
	return os.NewSyscallError("TerminateJobObject", windows.TerminateJobObject(j.handle, exitCode))
}

// empty reports whether all processes are known to have exited.
func (j *jobObject) empty() bool {
	accounting, err := queryJobObject[jobAccounting](j, windows.JobObjectBasicAccountingInformation)
	return err == nil && accounting.activeProcesses == 0
}

// processIDs returns the running processes, or nil if they cannot be listed.
func (j *jobObject) processIDs() []uintptr {
	list, err := queryJobObject[jobProcessList](j, windows.JobObjectBasicProcessIdList)
	if err != nil {
		return nil
	}
	return list.pids[:list.listed]
}

func (j *jobObject) close() {
	_ = windows.CloseHandle(j.handle)
	_ = windows.CloseHandle(j.first)
}

// queryJobObject returns the information of a class, whose layout must be T.
func queryJobObject[T any](j *jobObject, class int32) (*T, error) {
	info := new(T)
	return info, withAddress(info, func(address uintptr, size uint32) error {
		return windows.QueryInformationJobObject(j.handle, class, address, size, nil)
	})
}

// withAddress pins value during a call that takes a uintptr, which the runtime would not adjust if
// it moved the stack.
func withAddress[T any](value *T, call func(address uintptr, size uint32) error) error {
	var pinner runtime.Pinner
	pinner.Pin(value)
	defer pinner.Unpin()
	return call(uintptr(unsafe.Pointer(value)), uint32(unsafe.Sizeof(*value)))
}

// resumeProcess resumes the threads of a process. It has to search for them, because os/exec closes
// the handle of the first thread.
func resumeProcess(pid uint32) error {
	snapshot, err := windows.CreateToolhelp32Snapshot(windows.TH32CS_SNAPTHREAD, 0)
	if err != nil {
		return os.NewSyscallError("CreateToolhelp32Snapshot", err)
	}
	defer func() { _ = windows.CloseHandle(snapshot) }()

	found := false
	thread := windows.ThreadEntry32{Size: uint32(unsafe.Sizeof(windows.ThreadEntry32{}))}
	for err = windows.Thread32First(snapshot, &thread); err == nil; err = windows.Thread32Next(snapshot, &thread) {
		if thread.OwnerProcessID != pid {
			continue
		}
		found = true
		if err := resumeThread(thread.ThreadID); err != nil {
			return err
		}
	}

	if found && errors.Is(err, windows.ERROR_NO_MORE_FILES) {
		return nil
	}
	return os.NewSyscallError("Thread32Next", err)
}

func resumeThread(id uint32) error {
	thread, err := windows.OpenThread(windows.THREAD_SUSPEND_RESUME, false, id)
	if err != nil {
		return os.NewSyscallError("OpenThread", err)
	}
	defer func() { _ = windows.CloseHandle(thread) }()

	_, err = windows.ResumeThread(thread)
	return os.NewSyscallError("ResumeThread", err)
}

// programName returns the name of a process in lower case and without ".exe", or "unknown".
func programName(pid uint32) string {
	process, err := windows.OpenProcess(windows.PROCESS_QUERY_LIMITED_INFORMATION, false, pid)
	if err != nil {
		return "unknown"
	}
	defer func() { _ = windows.CloseHandle(process) }()

	var path [windows.MAX_PATH]uint16
	size := uint32(len(path))
	if windows.QueryFullProcessImageName(process, 0, &path[0], &size) != nil {
		return "unknown"
	}
	name := filepath.Base(windows.UTF16ToString(path[:size]))
	return strings.TrimSuffix(strings.ToLower(name), ".exe")
}
