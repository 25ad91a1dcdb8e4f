package repo

import (
	"strings"
	"testing"
)

// The crossrelease files are compiled into the previous release, whose internal packages can have
// other paths and contents. The quick tests do not build it, so the compiler would tell too late.
func TestCrossReleaseFilesImportNoInternalPackage(t *testing.T) {
	found := 0
	for _, f := range goFiles(t) {
		if !strings.HasPrefix(f.Name, "tests/crossrelease_") {
			continue
		}

		found++
		for _, spec := range f.AST.Imports {
			if strings.Contains(spec.Path.Value, module+"/internal/") {
				t.Errorf("%s imports %s, want only public packages", f.Name, spec.Path.Value)
			}
		}
	}
	if found == 0 {
		t.Error("found no crossrelease file, so this test looks in the wrong place")
	}
}
