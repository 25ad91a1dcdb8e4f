package repo

import (
	"go/ast"
	"go/types"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// A call of fabric.Held makes the nil of the surrounding handler or job count for longer. Only the
// program may choose that.
func TestLibraryNeverChoosesHeld(t *testing.T) {
	t.Parallel()
	for _, f := range goFiles(t) {
		if f.Test() || checkout.IsUnderAny("cmd examples tests", f.Dir()) {
			continue
		}
		for _, call := range inspect[*ast.CallExpr](f.AST) {
			name := types.ExprString(call.Fun)
			if name == "fabric.Held" || name == "Held" && f.Dir() == "fabric" {
				t.Errorf("%s calls fabric.Held, want work.Held", f.Name)
			}
		}
	}
}
