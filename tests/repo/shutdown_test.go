package repo

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// TestProgramsShutDownInOneForm checks the code that readers copy: the blocks of the documents, the
// package comments, the example programs and the Example functions.
// TestManualProgramsFinishTheirWork runs that form.
func TestProgramsShutDownInOneForm(t *testing.T) {
	programs := map[string]string{}
	for _, path := range checkout.Documents(t) {
		for _, b := range checkout.Blocks(checkout.Read(t, path)) {
			programs[path] += b.Text
		}
	}
	for _, f := range goFiles(t) {
		if checkout.IsUnderAny("examples", f.Dir()) && !f.Test() {
			programs[f.Name] = checkout.Read(t, f.Name)
		} else {
			programs[f.Name] = f.AST.Doc.Text()
		}
	}
	maps.Copy(programs, exampleFunctions(t))

	for path, code := range programs {
		if advice := shutdownAdvice(code); advice != "" {
			t.Errorf("%s cuts its work short after a signal: %s", path, advice)
		}
	}
}

var (
	// joinedNode matches the assignment of a new node, and captures the variable's name.
	joinedNode = regexp.MustCompile(`(\w+), err :?= fabric\.Join\(`)
	// unawaitedPart matches the first line of a goroutine that runs a part of the program, and
	// passes its error on.
	unawaitedPart = regexp.MustCompile(`\bgo func\(\) \{\s*\w+\(.*\bnode\b.*`)
	// awaitedHandler matches a part that handles messages. The program would wait for it before
	// the Drain that ends it, or else cancel its handlers.
	awaitedHandler = regexp.MustCompile(`parts\.Go\(func\(\)[^{]*\{\s*.*\bnode\.(Handle|HandleByKey|HandleTopic|Serve)\(`)
)

// shutdownAdvice says how code must change to have the manual's form of shutdown, or returns "".
func shutdownAdvice(code string) string {
	const (
		leave   = "node.Leave(context.WithoutCancel(ctx))"
		drain   = "node.Drain(limited)"
		limited = "limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), "
	)
	count := func(text string) int { return strings.Count(code, text) }

	// Groups and topics have a Leave too, so only the variables that hold a node count.
	for _, m := range joinedNode.FindAllStringSubmatch(code, -1) {
		code = regexp.MustCompile(`\b`+m[1]+`\.(Leave|Drain)\(`).ReplaceAllString(code, "node.$1(")
	}

	// A goroutine that a signal does not cancel handles messages, and Drain waits for those.
	abandoned := func(part string) bool {
		drained := count(drain) > 0 || count("drain(ctx, node)") > 0
		return !drained || !strings.Contains(part, "(context.WithoutCancel(ctx), ")
	}

	switch {
	case count("node.Leave(") != count(leave):
		return "write " + leave
	case count("node.Drain(") != count(drain), count(drain) > count(limited):
		return "write " + limited + "...) and " + drain
	case awaitedHandler.MatchString(code):
		return "handle messages outside the parts, under context.WithoutCancel(ctx), and end with " + drain
	case slices.ContainsFunc(unawaitedPart.FindAllString(code, -1), abandoned):
		return "start the goroutine with parts.Go; if it handles messages, pass it context.WithoutCancel(ctx), and end with " + drain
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
		"stock, err := fabric.Join(ctx, cfg); defer stock.Leave(ctx)",
		"go func() { fail(node.Handle(context.WithoutCancel(ctx), 1, greet)) }()",
		"defer drain(ctx, node); go func() { fail(node.Handle(ctx, 1, greet)) }()",
		"parts.Go(func() {\n\tfail(node.Handle(ctx, 1, greet))\n}); parts.Wait()",
		"parts.Go(func() error { return node.Serve(ctx, name, 1, greet) }); parts.Wait()",
	} {
		if shutdownAdvice(code) == "" {
			t.Errorf("shutdownAdvice(%q) is empty, want advice", code)
		}
	}
}
