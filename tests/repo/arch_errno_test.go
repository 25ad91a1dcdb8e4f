package repo

import (
	"regexp"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// posixOnlyComparison matches a comparison with an error number that Windows never returns.
var posixOnlyComparison = regexp.MustCompile(`errors\.Is\(\w+, syscall\.(EADDRINUSE|ECONNREFUSED|ECONNRESET|EPIPE)\)`)

func TestErrorNumbersArePortable(t *testing.T) {
	for _, name := range checkout.Files(t, ".go") {
		for _, call := range posixOnlyComparison.FindAllString(checkout.Read(t, name), -1) {
			t.Errorf("%s has %s, which is always false on Windows: use errno.Is", name, call)
		}
	}
}
