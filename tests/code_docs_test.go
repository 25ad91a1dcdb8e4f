package tests

import (
	"fmt"
	"go/ast"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// theirs are names of other projects that the documents mention.
var theirs = []string{
	// etcd and client-go
	"NewSession", "NewElection", "Mutex", "Observe", "Rev", "RunOrDie", "OnStartedLeading", "OnNewLeader",
	"LeaseDuration", "RenewDeadline",
	// BurntSushi/cluster
	"CloseRemote",
	// Consul and memberlist
	"Lock", "Create", "NodeMeta", "UpdateNode", "NotifyJoin", "NotifyLeave", "NotifyUpdate", "SendBestEffort",
	"SendReliable",
	// NATS and Go
	"Duplicates", "UserInfo", "UserCredentials", "ReconnectBufSize", "NoEcho", "NotifyContext", "WithoutCancel",
	"Sleep", "Background", "AsType", "Fuzz", "IgnoreDiscoveredServers", "AllowAtomicPublish", "AllowRollup",
	"DeadlineExceeded",
	// what there is not, on purpose
	"IsLeader",
}

// TestNamesExist checks that every Go name in code quotes in a document is one of the code's.
func TestNamesExist(t *testing.T) {
	declared := map[string]bool{}
	for _, f := range goFiles(t) {
		for n := range ast.Preorder(f.ast) {
			var names []*ast.Ident
			switch n := n.(type) {
			case *ast.FuncDecl:
				names = append(names, n.Name)
			case *ast.TypeSpec:
				names = append(names, n.Name)
			case *ast.ValueSpec:
				names = n.Names
			case *ast.Field:
				names = n.Names
			}
			for _, name := range names {
				declared[name.Name] = true
			}
		}
	}
	span := regexp.MustCompile("`([^`\n]+)`")
	// pkg.Name, value.Method(args), Type.Field, *Type, Name: exported, and no NAME of the environment.
	name := regexp.MustCompile(`^(?:range )?[*&]?(?:\w+\.)*([A-Z][A-Za-z]*[a-z][A-Za-z]*)(?:\(.*\)|\{.*\}|: .*)?$`)
	checked := 0
	for _, path := range documents(t) {
		if strings.Contains(path, "adr") { // what a decision was about may be gone
			continue
		}
		for _, m := range span.FindAllStringSubmatch(read(t, path), -1) {
			found := name.FindStringSubmatch(m[1])
			if found == nil {
				continue
			}
			checked++
			if !declared[found[1]] && !slices.Contains(theirs, found[1]) {
				t.Errorf("%s names `%s`: the code has no %s", path, m[1], found[1])
			}
		}
	}
	if checked < 300 {
		t.Errorf("%d names found in the documents; are they still looked for where they are?", checked)
	}
}

// given is what the Go code in documents may use without saying where it comes from.
const given = `
func _(ctx context.Context, node *fabric.Node, conn *nats.Conn, js jetstream.JetStream, srv *embedded.Server,
	term *election.Term, token uint64, url, password string, data []byte, err error) {
	{
%s
	}
}
`

// known are the packages that the Go code in documents may use without importing them.
var known = map[string]string{
	"context": "context", "fmt": "fmt", "log": "log", "os": "os", "time": "time",
	"nats": "github.com/nats-io/nats.go", "jetstream": "github.com/nats-io/nats.go/jetstream",
	"fabric": module + "/fabric", "election": module + "/election", "balance": module + "/balance",
	"embedded": module + "/embedded", "consume": module + "/consume", "fence": module + "/election/fence", "login": module + "/fabric/login",
}

// TestCodeCompiles compiles the Go blocks of the documents. Functions that a block calls and
// does not define, and variables that it does not use, are the reader's.
func TestCodeCompiles(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	var names []string
	for _, path := range documents(t) {
		for _, b := range blocks(read(t, path)) {
			if b.lang != "go" || strings.HasPrefix(b.text, "package ") {
				continue
			}
			imports := ""
			body := regexp.MustCompile(`(?m)^import .*\n`).ReplaceAllStringFunc(b.text, func(line string) string {
				imports += line
				return ""
			})
			source := fmt.Sprintf(given, body)
			for name, pkg := range known {
				if regexp.MustCompile(`\b`+name+`\.`).MatchString(source) && !strings.Contains(imports, `/`+name+`"`) {
					imports += fmt.Sprintf("import %s %q\n", name, pkg)
				}
			}
			names = append(names, path)
			file := filepath.Join(dir, fmt.Sprintf("block%d.go", len(names)))
			// Errors are said to be in the document.
			source = "package blocks\n" + imports + fmt.Sprintf("//line %s:1\n", path) + source
			write(t, file, []byte(source))
		}
	}
	if len(names) < 8 {
		t.Errorf("%d blocks of Go found in the documents; are they still looked for where they are?", len(names))
	}
	work(t, dir)
	cmd := exec.Command("go", "build", "-gcflags=-e", ".")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK="+filepath.Join(dir, "go.work"))
	out, err := cmd.CombinedOutput()
	readers := regexp.MustCompile(`declared and not used|undefined: [a-z]\w*$|^#|^$`)
	wrong := slices.DeleteFunc(strings.Split(string(out), "\n"), readers.MatchString)
	if len(wrong) > 0 {
		t.Errorf("%v\n%s", err, strings.Join(wrong, "\n"))
	}
}

// work makes dir a module that sees this one.
func work(t *testing.T, dir string) {
	t.Helper()
	here := must(filepath.Abs(root))
	write(t, filepath.Join(dir, "go.mod"), []byte("module blocks\n\ngo 1.26.0\n"))
	write(t, filepath.Join(dir, "go.work"), []byte("go 1.26.0\n\nuse (\n\t.\n\t"+here+"\n)\n"))
}
