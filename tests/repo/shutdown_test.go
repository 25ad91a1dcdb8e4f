package repo

import (
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// TestProgramsShutDownInOneForm checks the code that readers copy: the blocks of the documents, the
// package comments and the examples. TestManualProgramsFinishTheirWork runs that form.
func TestProgramsShutDownInOneForm(t *testing.T) {
	programs := map[string]string{}
	for _, path := range checkout.Documents(t) {
		for _, b := range checkout.Blocks(checkout.Read(t, path)) {
			programs[path] += b.Text
		}
	}
	for _, f := range checkout.GoFiles(t) {
		if checkout.IsUnderAny("examples", f.Dir()) && !f.Test() {
			programs[f.Name] = checkout.Read(t, f.Name)
		} else {
			programs[f.Name] = f.AST.Doc.Text()
		}
	}

	for path, code := range programs {
		if advice := shutdownAdvice(code); advice != "" {
			t.Errorf("%s cuts its work short after a signal: %s", path, advice)
		}
	}
}

// unawaitedPart matches a goroutine that runs a part of the program, and passes its error on.
var unawaitedPart = regexp.MustCompile(`\bgo func\(\) \{\s*\w+\(.*\bnode\b`)

// shutdownAdvice says how code must change to have the manual's form of shutdown, or returns "".
func shutdownAdvice(code string) string {
	const (
		leave   = "node.Leave(context.WithoutCancel(ctx))"
		drain   = "node.Drain(limited)"
		limited = "limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), "
	)
	count := func(text string) int { return strings.Count(code, text) }

	switch {
	case count("node.Leave(") != count(leave):
		return "write " + leave
	case count("node.Drain(") != count(drain), count(drain) > count(limited):
		return "write " + limited + "...) and " + drain
	case unawaitedPart.MatchString(code):
		return "start the goroutine with parts.Go"
	case count("parts.Go(") > 0 && count("parts.Wait()") == 0:
		return "call parts.Wait"
	}
	return ""
}

func TestShutdownAdvice(t *testing.T) {
	for _, code := range []string{
		"defer node.Leave(ctx)",
		"err := s.node.Drain(ctx)",
		"limited, cancel := context.WithTimeout(ctx, time.Minute); node.Drain(limited)",
		"go func() { fail(serveStats(ctx, node)) }()",
		"go func() {\n\tfail(node.Handle(ctx, 1, greet))\n}()",
		"parts.Go(func() { fail(serveStats(ctx, node)) })",
	} {
		if shutdownAdvice(code) == "" {
			t.Errorf("shutdownAdvice(%q) is empty, want advice", code)
		}
	}
}
