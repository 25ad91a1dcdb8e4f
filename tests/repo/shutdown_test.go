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
	// handlerCall matches a call that handles messages until its context ends.
	handlerCall = regexp.MustCompile(`\bnode\.(Handle|HandleByKey|HandleTopic|Serve)\(`)
	// inboxCall matches such a call if it gets the durable messages, and a signal ends it.
	inboxCall = regexp.MustCompile(`\bnode\.(Handle|HandleByKey)\(ctx, `)
	// functionName captures the name in the first line of a function or method.
	functionName = regexp.MustCompile(`^func (?:\(.*?\) )?(\w+)\(`)
)

// shutdownAdvice says how code must change to have the manual's form of shutdown, or returns "".
func shutdownAdvice(code string) string {
	const (
		leave   = "node.Leave(context.WithoutCancel(ctx))"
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

	// A goroutine that a signal does not cancel handles messages, and Drain waits for those.
	abandoned := func(part string) bool {
		drained := count(drain) > 0 || count("drain(ctx, node)") > 0
		return !drained || !strings.Contains(part, "(context.WithoutCancel(ctx), ")
	}

	// A blocking call either drops the queued messages at a signal, or ignores the signal. Durable
	// messages stay stored, so their receiver may block if its handler has a context of its own.
	blocking := blockingHandlerCalls(code)
	detachedHandler := count("ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ") > 0
	if count("Mailbox{On: true") > 0 && detachedHandler {
		blocking = slices.DeleteFunc(blocking, inboxCall.MatchString)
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
	case len(blocking) > 0:
		return "handle messages in a goroutine, under context.WithoutCancel(ctx), and end with " + drain + ", instead of: " + blocking[0]
	case count("parts.Go(") > 0 && count("parts.Wait()") == 0:
		return "call parts.Wait"
	}
	return ""
}

// blockingHandlerCalls returns the lines that handle messages outside a goroutine. It leaves out
// those that end with a leader's term.
func blockingHandlerCalls(code string) (calls []string) {
	runsInGoroutine := func(line string) bool {
		if m := functionName.FindStringSubmatch(line); m != nil {
			return regexp.MustCompile(`\bgo func\(\) \{\s*.*\b` + m[1] + `\(`).MatchString(code)
		}
		return strings.Contains(line, "go func() {")
	}
	leads := func(line string) bool { return strings.Contains(line, ".Lead(") }

	lines := strings.Split(code, "\n")
	for i, line := range lines {
		if !handlerCall.MatchString(line) {
			continue
		}
		enclosing := enclosingLines(lines[:i+1])
		endsWithTerm := slices.ContainsFunc(enclosing, leads) && strings.Contains(line, "(ctx, ")
		if !endsWithTerm && !slices.ContainsFunc(enclosing, runsInGoroutine) {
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
	const (
		mailbox  = "cfg.Mailbox = fabric.Mailbox{On: true}\n"
		detached = "ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)\n"
	)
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
		"err = node.Handle(ctx, 1, greet)",
		"defer drain(ctx, node)\nreturn node.HandleTopic(ctx, name, 1, greet)",
		"defer drain(ctx, node)\nreturn node.Handle(context.WithoutCancel(ctx), 1, greet)",
		"stock, err := fabric.Join(ctx, cfg)\nreturn stock.HandleByKey(ctx, 1, key, greet)",
		"func run() error {\n\tgo func() { tick() }()\n\treturn node.Handle(ctx, 1, greet)\n}",
		"err = e.Lead(ctx, work)\nreturn node.Serve(ctx, name, 1, greet)",
		"e.Lead(ctx, func() error {\n\treturn node.Serve(context.WithoutCancel(ctx), name, 1, greet)\n})",
		mailbox + "return node.Handle(ctx, 1, greet)",
		detached + "return node.Handle(ctx, 1, greet)",
		mailbox + detached + "return node.Serve(ctx, name, 1, greet)",
		mailbox + detached + "return node.Handle(context.WithoutCancel(ctx), 1, greet)",
	} {
		if shutdownAdvice(code) == "" {
			t.Errorf("shutdownAdvice(%q) is empty, want advice", code)
		}
	}
}
