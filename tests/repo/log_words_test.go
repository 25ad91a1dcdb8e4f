package repo

import (
	"go/ast"
	"regexp"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// Users read the log at level Info, so its messages and keys have no terms that only the source
// explains. A term may be logged once the glossary has it.
func TestInfoLogsUseTheGlossary(t *testing.T) {
	t.Parallel()
	internalTerm := regexp.MustCompile(`\b(roster|session|rev|inc|sign|alias|page|standby|grant|cursor|seat|vitals)s?\b`)
	glossary := checkout.Read(t, "docs/reference/glossary.md")

	logs := 0
	for _, f := range goFiles(t) {
		if f.Test() {
			continue
		}
		for _, call := range inspect[*ast.CallExpr](f.AST) {
			if method, ok := call.Fun.(*ast.SelectorExpr); !ok || method.Sel.Name != "Info" {
				continue
			}
			logs++
			for _, literal := range inspect[*ast.BasicLit](call) {
				for _, term := range internalTerm.FindAllStringSubmatch(literal.Value, -1) {
					if !regexp.MustCompile(`(?im)^\| ` + term[1] + ` \|`).MatchString(glossary) {
						t.Errorf("%s logs %s, but the glossary does not have %q", f.Name, literal.Value, term[1])
					}
				}
			}
		}
	}
	if logs < 20 {
		t.Errorf("found %d logs at level Info, want at least 20", logs)
	}
}
