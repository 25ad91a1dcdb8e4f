package testenv

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// userVariable matches the settings that would lead a test, or a program that it starts, to the
// user's servers or to files outside the home.
var userVariable = regexp.MustCompile(`^(` +
	`NATS_.*|FABRIC_.*|NOTIFY_SOCKET|` + // read by the product
	`XDG_.*_HOME|XDG_RUNTIME_DIR|CHROME_CONFIG_HOME|KUBECONFIG|KUBECACHEDIR|` +
	`HISTFILE|BASH_ENV|ENV|PROMPT_COMMAND|ZDOTDIR` + // a shell's history, and what it runs unasked
	`)$`)

func unsetUserVariables() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if userVariable.MatchString(name) && !strings.HasPrefix(name, "FABRIC_TEST") {
			os.Unsetenv(name)
		}
	}
}

// homeVariables returns the variables that put a process's home, cache and configuration into home.
// On Unix and macOS, the cache and a shell's history follow HOME.
func homeVariables(home string) map[string]string {
	return map[string]string{
		"HOME":            home,
		"XDG_CONFIG_HOME": filepath.Join(home, ".config"),

		// Windows has other names.
		"USERPROFILE":  home,
		"APPDATA":      filepath.Join(home, ".config"),
		"LOCALAPPDATA": filepath.Join(home, ".cache"),
	}
}

// SetHome gives one test an empty home, and returns it. Use it if the test must not see what other
// tests of its program have saved.
func SetHome(t testing.TB) string {
	home := t.TempDir()
	for name, value := range homeVariables(home) {
		t.Setenv(name, value)
	}
	return home
}

// HomeEnv returns the entries of exec.Cmd.Env that give a process the home dir. A process that does
// not inherit the test's environment needs them.
func HomeEnv(dir string) (env []string) {
	for name, value := range homeVariables(dir) {
		env = append(env, name+"="+value)
	}
	return env
}
