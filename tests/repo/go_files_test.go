package repo

import (
	"sync"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// goFileCache keeps the parsed module, because parsing it takes about a second. Package checkout
// must not do that: each test in fake time forces four collections, which would all scan it.
var goFileCache struct {
	mu    sync.Mutex // guards files
	files []checkout.GoFile
}

// goFiles returns every Go file of the module. All tests share them, and must not change them.
func goFiles(t *testing.T) []checkout.GoFile {
	t.Helper()
	goFileCache.mu.Lock()
	defer goFileCache.mu.Unlock()
	if goFileCache.files == nil {
		goFileCache.files = checkout.GoFiles(t)
	}
	return goFileCache.files
}
