package repo

import (
	"maps"
	"math"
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
			t.Errorf("%s does not shut down as the manual says: %s", path, advice)
		}
	}
}

var (
	// joinedNode matches the assignment of a new node, and captures the variable's name.
	joinedNode = regexp.MustCompile(`(\w+), err :?= fabric\.Join\(`)
	// detachedCall matches a call that handles messages, and that no signal ends.
	detachedCall = regexp.MustCompile(`\bnode\.(Handle|HandleByKey|HandleTopic|Serve)\(context\.WithoutCancel\(`)
	// functionName captures the name in the first line of a function or method.
	functionName = regexp.MustCompile(`^func (?:\(.*?\) )?(\w+)\(`)
)

// shutdownAdvice says how code must change to have the manual's form of shutdown, or returns "".
func shutdownAdvice(code string) string {
	const (
		drain   = "node.Drain(limited)"
		limited = "limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), "
	)
	count := func(text string) int { return strings.Count(code, text) }

	// Groups and topics have a Leave too, and consumers a Handle, so only the variables that hold
	// a node count.
	for _, m := range joinedNode.FindAllStringSubmatch(code, -1) {
		call := regexp.MustCompile(`\b` + m[1] + `\.(Leave|Drain|Handle\w*|Serve)\(`)
		code = call.ReplaceAllString(code, "node.$1(")
	}

	blocking := blockingDetachedCalls(code)
	switch {
	case count("node.Leave(context.WithoutCancel(") > 0:
		return "write node.Leave(ctx), which ignores a cancellation"
	case count("node.Drain(") != count(drain), count(drain) > count(limited):
		return "write " + limited + "...) and " + drain
	case len(blocking) > 0:
		return "pass ctx itself, or nothing ends this call: " + blocking[0]
	case count("parts.Go(") > 0 && count("parts.Wait()") == 0:
		return "call parts.Wait"
	}
	return ""
}

// blockingDetachedCalls returns the lines that handle messages regardless of a signal, and outside
// a goroutine of their own. The program would wait for them before the Leave that ends them.
func blockingDetachedCalls(code string) (calls []string) {
	runsInGoroutine := func(line string) bool {
		if m := functionName.FindStringSubmatch(line); m != nil {
			return regexp.MustCompile(`\bgo func\(\) \{\s*.*\b` + m[1] + `\(`).MatchString(code)
		}
		return strings.Contains(line, "go func() {")
	}

	lines := strings.Split(code, "\n")
	for i, line := range lines {
		if detachedCall.MatchString(line) && !slices.ContainsFunc(enclosingLines(lines[:i+1]), runsInGoroutine) {
			calls = append(calls, strings.TrimSpace(line))
		}
	}
	return calls
}

// enclosingLines returns the last line, and the lines that open the blocks around it. It goes by
// the indentation, because package comments and excerpts cannot be parsed.
func enclosingLines(lines []string) (enclosing []string) {
	depth := math.MaxInt
	for _, line := range slices.Backward(lines) {
		tabs := len(line) - len(strings.TrimLeft(line, "\t"))
		if line != "" && tabs < depth {
			enclosing = append(enclosing, line)
			depth = tabs
		}
	}
	return enclosing
}

func TestShutdownAdvice(t *testing.T) {
	for _, code := range []string{
		"defer node.Leave(context.WithoutCancel(ctx))",
		"stock, err := fabric.Join(ctx, cfg); defer stock.Leave(context.WithoutCancel(ctx))",
		"err := s.node.Drain(ctx)",
		"limited, cancel := context.WithTimeout(ctx, time.Minute); node.Drain(limited)",
		"parts.Go(func() error { return serveStats(ctx, node) })",
		"parts.Go(func() error { return node.Serve(context.WithoutCancel(ctx), name, 1, greet) }); parts.Wait()",
		"defer node.Leave(ctx)\nreturn node.Handle(context.WithoutCancel(ctx), 1, greet)",
		"func run() error {\n\tgo func() { tick() }()\n\treturn node.Handle(context.WithoutCancel(ctx), 1, greet)\n}",
		"e.Lead(ctx, func() error {\n\treturn node.Serve(context.WithoutCancel(ctx), name, 1, greet)\n})",
	} {
		if shutdownAdvice(code) == "" {
			t.Errorf("shutdownAdvice(%q) is empty, want advice", code)
		}
	}
}
