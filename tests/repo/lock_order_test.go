package repo

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// lockOrderPackages are the packages whose locks appear in the lock order in fabric/transport.go.
var lockOrderPackages = []string{"fabric", "internal/messaging/publish", "internal/messaging/intake", "internal/messaging/mail", "internal/messaging/call", "internal/nats/conn"}

// mutexFields returns the mutexes that the structs of a file have, as Type.field.
func mutexFields(f checkout.GoFile) (all []string) {
	for typ, s := range structs(f.AST) {
		for _, field := range s.Fields.List {
			sel, ok := field.Type.(*ast.SelectorExpr)
			if !ok || sel.Sel.Name != "Mutex" && sel.Sel.Name != "RWMutex" {
				continue
			}
			for _, name := range field.Names {
				all = append(all, typ+"."+name.Name)
			}
		}
	}
	return all
}

// lockOrder returns the files of the ordered packages, and the order of locks that one of them has.
func lockOrder(t *testing.T) (files []checkout.GoFile, order string) {
	for _, f := range goFiles(t) {
		if f.Test() || !slices.Contains(lockOrderPackages, f.Dir()) {
			continue
		}
		files = append(files, f)
		for _, c := range f.AST.Comments {
			if _, after, ok := strings.Cut(c.Text(), "# Lock order\n"); ok {
				if order != "" {
					t.Errorf("%s has a second order of locks", f.Name)
				}
				order = after
			}
		}
	}
	return files, order
}

// TestEachLockHasAPlace: the order of locks names each lock of the messaging code, and no other.
func TestEachLockHasAPlace(t *testing.T) {
	var there []string
	files, order := lockOrder(t)
	for _, f := range files {
		there = append(there, mutexFields(f)...)
	}
	named := regexp.MustCompile(`\w+\.(\w*[mM]u|storing|publishing|counting)\b`).FindAllString(order, -1)
	for _, lock := range there {
		if !slices.Contains(named, lock) {
			t.Errorf("the order of locks does not name %s", lock)
		}
	}
	for _, lock := range named {
		if !slices.Contains(there, lock) {
			t.Errorf("the order of locks names %s, which is no lock", lock)
		}
	}
	if len(there) < 20 {
		t.Errorf("only %d locks were found", len(there))
	}
}

// lockwatchSource is the source of a package whose Mutex replaces those of the messaging code. It prints a
// line for each lock that a goroutine takes while it holds another.
const lockwatchSource = `package lockwatch

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
)

type named interface{ Name() string }

type Mutex[N named] struct{ m sync.RWMutex }

var (
	mu   sync.Mutex
	held = map[string][]string{} // by goroutine
	seen = map[string]bool{}
)

func goroutine() string {
	var b [64]byte
	return string(bytes.Fields(b[:runtime.Stack(b[:], false)])[1])
}

func (m *Mutex[N]) note(take bool) {
	var n N
	g := goroutine()
	mu.Lock()
	defer mu.Unlock()
	if !take {
		i := slices.Index(held[g], n.Name())
		if held[g] = slices.Delete(held[g], i, i+1); len(held[g]) == 0 {
			delete(held, g)
		}
		return
	}
	for _, h := range held[g] {
		if line := fmt.Sprintln(h, n.Name()); !seen[line] {
			seen[line] = true
			f, err := os.OpenFile(os.Getenv("LOCKS_SEEN"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
			if err != nil {
				panic(err)
			}
			f.WriteString(line)
			f.Close()
		}
	}
	held[g] = append(held[g], n.Name())
}

func (m *Mutex[N]) Lock()    { m.m.Lock(); m.note(true) }
func (m *Mutex[N]) Unlock()  { m.note(false); m.m.Unlock() }
func (m *Mutex[N]) RLock()   { m.m.RLock(); m.note(true) }
func (m *Mutex[N]) RUnlock() { m.note(false); m.m.RUnlock() }
`

// instrumentLocks returns the source of a file with its mutexes replaced by those of lockwatch, or nil if
// it has none.
func instrumentLocks(t *testing.T, name string) []byte {
	t.Helper()
	src := natstest.Must(os.ReadFile(filepath.Join(root, name)))(t)
	set := token.NewFileSet()
	f := natstest.Must(parser.ParseFile(set, name, src, 0))(t)
	type change struct {
		from, to int
		text     string
	}
	changes := []change{{int(f.Name.End()) - 1, int(f.Name.End()) - 1, fmt.Sprintf("\nimport %q", module+"/internal/lockwatch")}}
	more := []byte("\nvar _ sync.Locker\n")
	for typ, s := range structs(f) {
		for _, field := range s.Fields.List {
			text := string(src[field.Type.Pos()-1 : field.Type.End()-1])
			switch text {
			case "*sync.Mutex": // another struct's
				text = "sync.Locker"
			case "sync.Mutex", "sync.RWMutex":
				id := "lock" + typ + field.Names[0].Name
				more = fmt.Appendf(more, "type %s struct{}\nfunc (%[1]s) Name() string { return %q }\n", id, filepath.Base(filepath.Dir(name))+"."+typ+"."+field.Names[0].Name)
				text = "lockwatch.Mutex[" + id + "]"
			default:
				continue
			}
			changes = append(changes, change{int(field.Type.Pos()) - 1, int(field.Type.End()) - 1, text})
		}
	}
	if len(changes) == 1 {
		return nil
	}
	if !slices.ContainsFunc(changes[1:], func(c change) bool { return strings.HasPrefix(c.text, "lockwatch") }) {
		changes = changes[1:]
	}
	for _, c := range slices.Backward(changes) {
		src = slices.Concat(src[:c.from], []byte(c.text), src[c.to:])
	}
	return append(src, more...)
}

// allowedLockPairs returns the pairs "first second" for which the lock order allows taking second while
// first is held. known lists all locks with their packages.
func allowedLockPairs(t *testing.T, order string, known []string) map[string]bool {
	t.Helper()
	may := map[string]bool{}
	for line := range strings.Lines(order) {
		if !strings.HasPrefix(line, "\t") {
			continue
		}
		pkg, rest, ok := strings.Cut(line, ": ")
		if !ok {
			pkg, rest = "fabric", line
		}
		lock := func(name string) string {
			name, _, _ = strings.Cut(strings.TrimSpace(name), " ")
			if own := strings.TrimSpace(pkg) + "." + name; slices.Contains(known, own) {
				return own
			}
			i := slices.IndexFunc(known, func(k string) bool { return strings.HasSuffix(k, "."+name) })
			if i < 0 {
				return name // a lock of a package that is not watched
			}
			return known[i]
		}
		for row := range strings.SplitSeq(rest, ";") {
			var before []string
			for group := range strings.SplitSeq(row, "->") {
				var now []string
				for name := range strings.SplitSeq(group, ",") {
					now = append(now, lock(name))
				}
				for _, b := range before {
					for _, n := range now {
						may[b+" "+n] = true
					}
				}
				before = append(before, now...)
			}
		}
	}
	return may
}

// lockOrderTests selects tests of package fabric that together take nearly all locks.
const lockOrderTests = "ReliableFaults|ReliableGone|LargeStalls|LargeMemory|LargeGivenUpWithoutRoom|" +
	"Stream|StreamEnds|StreamReaderStopped|MailFrame|MailFrameFull|MailFrameCrashesReceivers|MailAfterCrash|" +
	"ServeFull|ServeError|Topic|Gather|GatherFull|Anycast|Offline|OfflineOrder|BatchedRequestsKeepTheirOrder"

func TestLockOrderTestsExist(t *testing.T) {
	functions := testFunctions(t)["fabric"]
	for name := range strings.SplitSeq(lockOrderTests, "|") {
		if functions["Test"+name] == nil {
			t.Errorf("lockOrderTests names Test%s, which package fabric does not have", name)
		}
	}
}

// TestLocksAreTakenInOrder: while messages of each kind are sent, no goroutine takes locks in another order than the one
// that is documented in fabric/transport.go.
func TestLocksAreTakenInOrder(t *testing.T) {
	natstest.Campaign(t)
	dir := t.TempDir()
	abs := natstest.Must(filepath.Abs(root))(t)
	replace := map[string]string{}
	lay := func(name string, src []byte) {
		file := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		natstest.Check(t, os.WriteFile(file, src, 0o600))
		replace[filepath.Join(abs, name)] = file
	}
	lay("internal/lockwatch/lockwatch.go", []byte(lockwatchSource))
	var known []string
	files, order := lockOrder(t)
	for _, f := range files {
		if src := instrumentLocks(t, f.Name); src != nil {
			lay(f.Name, src)
		}
		for _, l := range mutexFields(f) {
			known = append(known, filepath.Base(f.Dir())+"."+l)
		}
	}
	data := natstest.Must(json.Marshal(map[string]map[string]string{"Replace": replace}))(t)
	lay("overlay.json", data)
	seen := filepath.Join(dir, "seen")
	checkout.Run(t, "env", "LOCKS_SEEN="+seen, "go", "test", "-count=1", "-vet=off", "-overlay", filepath.Join(dir, "overlay.json"),
		"-run", "^Test("+lockOrderTests+")$", "./fabric")
	text := natstest.Must(os.ReadFile(seen))(t)
	may := allowedLockPairs(t, order, known)
	n := 0
	for line := range strings.Lines(string(text)) {
		if n++; !may[strings.TrimSpace(line)] {
			t.Errorf("one goroutine takes these locks, and the order does not allow it: %s", line)
		}
	}
	t.Log(n, "pairs")
	if n < 15 || may["publish.Publisher.mu publish.Link.mu"] || !may["publish.Link.mu publish.borrowedBuf.mu"] {
		t.Errorf("%d pairs of locks were seen, and the order allows %v", n, may)
	}
}
