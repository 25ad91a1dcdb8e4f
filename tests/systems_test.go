package tests

import (
	"os"
	"testing"

	"golang.org/x/tools/go/packages"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestOtherSystems: everything compiles for Windows and macOS, the tests as well. This reads the types from the
// source, because to compile all dependencies for each system takes minutes.
func TestOtherSystems(t *testing.T) {
	natstest.Campaign(t)
	t.Parallel()
	for _, system := range []string{"windows", "darwin"} {
		all, err := packages.Load(&packages.Config{
			Mode: packages.LoadAllSyntax, Dir: root, Tests: true, Env: append(os.Environ(), "GOOS="+system, "CGO_ENABLED=0"),
		}, "./...")
		natstest.Check(t, err)
		packages.Visit(all, nil, func(p *packages.Package) {
			for _, e := range p.Errors {
				t.Errorf("%s: %v", system, e)
			}
		})
	}
}
