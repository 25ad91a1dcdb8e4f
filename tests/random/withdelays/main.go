// Command withdelays passes its arguments to go test, which it runs on a copy of the library that
// has delay points. The copy is an overlay, so the source does not change, and stack traces keep
// their lines.
//
//	go run ./tests/random/withdelays ./tests/random -v -seeds 1-100
//
// Some races need one goroutine to fall behind another, which seldom happens by itself. So the
// library may yield or sleep at its locks, channel operations and go statements, and the seed
// chooses which of these points are slow. Only tests that call delay.Start are delayed.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const module = "github.com/natsfabric/natsfabric"

// features are the packages that get delay points, together with what they import from the module.
var features = []string{"fabric", "election", "lock", "balance", "consume"}

func main() {
	err := run(os.Args[1:])
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(exit.ExitCode()) // the go command has printed the reason
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "withdelays:", err)
		os.Exit(1)
	}
}

func run(testArgs []string) error {
	dir, err := os.MkdirTemp("", "withdelays")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	overlay, err := writeOverlay(dir)
	if err != nil {
		return err
	}

	// The second tag and the linker's flag are for ../idle_mutex_test.go.
	args := []string{"test", "-overlay", overlay, "-tags=delays,idlemutex", "-ldflags=-checklinkname=0", "-vet=off"}
	test := exec.Command("go", append(args, testArgs...)...)
	test.Stdout = os.Stdout
	test.Stderr = os.Stderr
	return test.Run()
}

// writeOverlay writes the changed files into dir, and returns the path for the flag -overlay.
func writeOverlay(dir string) (string, error) {
	paths, err := libraryFiles()
	if err != nil {
		return "", err
	}

	replacements := map[string]string{}
	for i, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		changed, err := addPoints(path, source)
		if err != nil {
			return "", err
		}
		replacements[path] = filepath.Join(dir, fmt.Sprintf("%d.go", i))
		if err := os.WriteFile(replacements[path], changed, 0o600); err != nil {
			return "", err
		}
	}

	text, err := json.Marshal(map[string]any{"Replace": replacements})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o600)
}

// libraryFiles returns the source files of the features, and of their imports from the module.
func libraryFiles() ([]string, error) {
	const format = `{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{end}}`
	args := []string{"list", "-deps", "-f", format}
	for _, name := range features {
		args = append(args, module+"/"+name)
	}
	list := exec.Command("go", args...)
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, err
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' }), nil
}
