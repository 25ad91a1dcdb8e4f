package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/windows"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

// roles are what this test binary does if its first argument names one. Each returns an exit code.
// The further arguments are the command line of a child.
var roles = map[string]func(child []string) int{
	"wrapper": runWrapper,
	"parent":  func(child []string) int { startRole(child).Wait(); return 0 },
	"succeed": func(child []string) int { startRole(child); return exitAtEOF(0) },
	"fail":    func(child []string) int { startRole(child); return exitAtEOF(3) },
	"work":    func([]string) int { fmt.Println(os.Getpid()); time.Sleep(2 * cmdtest.Patience); return 0 },
	"upload":  func([]string) int { fmt.Println(os.Getpid()); return finishSlowly() },
	"ctrl-c":  typeCtrlC,
}

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && roles[os.Args[1]] != nil {
		os.Exit(roles[os.Args[1]](os.Args[2:]))
	}
	testenv.Main(m)
}

// chain returns the command line in which each role starts the next one.
func chain(t *testing.T, names ...string) (argv []string) {
	for _, name := range names {
		argv = append(argv, natstest.Must(os.Executable())(t), name)
	}
	return argv
}

func startRole(argv []string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout = os.Stdout
	if err := cmd.Start(); err != nil {
		panic(err)
	}
	return cmd
}

func exitAtEOF(code int) int {
	io.Copy(io.Discard, os.Stdin)
	return code
}

func finishSlowly() int {
	time.Sleep(3 * short)
	fmt.Println("finished")
	return 0
}

// typeCtrlC sends Ctrl-C to all processes of its console, and then cleans up.
func typeCtrlC([]string) int {
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	if err := windows.GenerateConsoleCtrlEvent(windows.CTRL_C_EVENT, 0); err != nil {
		panic(err)
	}
	<-interrupts
	return finishSlowly()
}

// runWrapper runs a command with the signal handling of fabric-node.
func runWrapper(argv []string) int {
	// A test runner may have disabled Ctrl-C, which its descendants inherit.
	windows.NewLazySystemDLL("kernel32.dll").NewProc("SetConsoleCtrlHandler").Call(0, 0)

	newRoot := func(a *cli.App) *cobra.Command {
		a.Started = true
		a.Graceful.Store(true)
		return &cobra.Command{SilenceUsage: true, RunE: func(cmd *cobra.Command, _ []string) error {
			spec := Spec{Argv: argv, Env: os.Environ(), Shutdown: cmd.Context()}
			return Run(context.Background(), a, spec).Err(cmd.Context())
		}}
	}
	code, _ := cli.Run(context.Background(), newRoot, []string{}, nil, os.Stdout, os.Stderr)
	return code
}

// watchProcess returns a function that reports whether the process has exited.
func watchProcess(t *testing.T, pid string) (exited func() bool) {
	t.Helper()
	id := natstest.Must(strconv.Atoi(strings.TrimSpace(pid)))(t)
	process := natstest.Must(windows.OpenProcess(windows.PROCESS_QUERY_LIMITED_INFORMATION, false, uint32(id)))(t)
	t.Cleanup(func() { windows.CloseHandle(process) })
	return func() bool {
		var code uint32
		natstest.Check(t, windows.GetExitCodeProcess(process, &code))
		return code != uint32(windows.STATUS_PENDING)
	}
}

func TestDescendantsEndBeforeRunReturns(t *testing.T) {
	batch := filepath.Join(t.TempDir(), "work.bat")
	t.Setenv("WORK", natstest.Must(os.Executable())(t))
	natstest.Check(t, os.WriteFile(batch, []byte(`@"%WORK%" work`+"\r\n"), 0o600))

	for _, tt := range []struct {
		name string
		argv []string
		stop func(*testRun)
		want Outcome
	}{
		{"handover of a batch file", []string{batch}, (*testRun).handOver, Stopped},
		{"handover of a nested wrapper", chain(t, "wrapper", "work"), (*testRun).handOver, Stopped},
		{"lost lease", chain(t, "parent", "work"), (*testRun).lose, Lost},
		{"lost lease with an orphan", chain(t, "succeed", "work"), (*testRun).lose, Lost},
		{"shutdown that the command has not seen", chain(t, "parent", "work"), func(r *testRun) { r.shutdown() }, Exited},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r, run := newRun(t, Spec{Argv: tt.argv, Grace: Grace{Finish: long, Loss: long}})
			go run()
			exited := watchProcess(t, r.line())

			tt.stop(r)
			if got := r.result(); got.Outcome != tt.want || !exited() {
				t.Errorf("Run = %+v, and the work has exited: %t; want the outcome %d and true", got, exited(), tt.want)
			}
		})
	}
}

func TestLeftoversInAJobObject(t *testing.T) {
	sleep := filepath.Join(t.TempDir(), "sleep.exe")
	program := natstest.Must(os.ReadFile(natstest.Must(os.Executable())(t)))(t)
	natstest.Check(t, os.WriteFile(sleep, program, 0o700))

	for _, tt := range []struct {
		name   string
		argv   []string
		grace  Grace
		want   Result
		output string
	}{
		{"they finish", chain(t, "succeed", "upload"), Grace{Finish: long, SkipIdle: true}, Result{}, "finished\n"},
		{"they take too long", chain(t, "succeed", "work"), Grace{Finish: short}, Result{LeftoversStopped: true}, ""},
		{"the command fails", chain(t, "fail", "work"), Grace{Finish: long}, Result{Code: 3, LeftoversStopped: true}, ""},
		{"they are idle", append(chain(t, "succeed"), sleep, "work"), Grace{Finish: long, SkipIdle: true}, Result{}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			stdin, input := io.Pipe()
			r, run := newRun(t, Spec{Argv: tt.argv, Stdin: stdin, Grace: tt.grace})
			go run()
			exited := watchProcess(t, r.line())

			input.Close()
			if got := r.result(); got != tt.want || !exited() {
				t.Fatalf("Run = %+v, and the leftover has exited: %t; want %+v and true", got, exited(), tt.want)
			}
			if got := r.rest(); got != tt.output {
				t.Errorf("the leftover printed %q, want %q", got, tt.output)
			}
		})
	}
}

// wrapperCommand returns a wrapper with a console of its own, which runs a chain of roles.
func wrapperCommand(t *testing.T, names ...string) *exec.Cmd {
	argv := append(chain(t, "wrapper"), chain(t, names...)...)
	cmd := exec.CommandContext(natstest.Within(t, cmdtest.Patience), argv[0], argv[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_NO_WINDOW}
	return cmd
}

func TestDescendantsEndWithAKilledWrapper(t *testing.T) {
	wrapper := wrapperCommand(t, "parent", "work")
	output := bufio.NewReader(natstest.Must(wrapper.StdoutPipe())(t))
	natstest.Check(t, wrapper.Start())
	exited := watchProcess(t, natstest.Must(output.ReadString('\n'))(t))

	natstest.Check(t, wrapper.Process.Kill())
	wrapper.Wait()
	natstest.Eventually(t, "the end of the work", exited)
}

// The cleanup also continues if Ctrl-C ends the parent of the process at once.
func TestCtrlCAllowsCleanup(t *testing.T) {
	for _, names := range [][]string{{"ctrl-c"}, {"parent", "ctrl-c"}} {
		if output, err := wrapperCommand(t, names...).Output(); string(output) != "finished\n" {
			t.Errorf("%s printed %q, %v, want that it has finished", names, output, err)
		}
	}
}

func TestHintsForWindows(t *testing.T) {
	t.Chdir(t.TempDir())
	natstest.Check(t, os.WriteFile("job.bat", nil, 0o600))
	for name, want := range map[string]string{"job.bat": `.\job.bat`, "missing": "where.exe missing", "job now": `cmd /c "..."`} {
		got, ok := errors.AsType[*exit.Error](CheckExecutable(name))
		if !ok || !strings.HasSuffix(got.Hint, want) {
			t.Errorf("CheckExecutable(%q) = %#v, want the hint %s", name, got, want)
		}
	}
}
