package defaultmux

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

// TestPatternsPinsNetHTTP pins the private index of a mux. If it fails, Restrict either restricts
// nothing, or drops handlers of the program.
func TestPatternsPinsNetHTTP(t *testing.T) {
	want := []string{
		"/", "/exact", "/{one}", "/a/tree/", "/only/{$}", "/b/rest/{all...}", "GET /shop/{item}", "POST example.com/host", "example.org/",
	}
	mux := http.NewServeMux()
	for _, pattern := range want {
		mux.Handle(pattern, http.NotFoundHandler())
	}

	got := slices.Sorted(maps.Keys(patterns(mux)))
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("got the patterns %q, want %q", got, want)
	}
}

func TestRestrictKeepsOtherHandlers(t *testing.T) {
	mux := http.NewServeMux()
	handle := func(pattern string) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, pattern+r.PathValue("item")) })
	}
	handle("GET /debug/pprof/")
	handle("GET /debug/vars")
	handle("GET /shop/{item}")
	restrict(mux, "/debug/pprof/")
	restrict(mux, "/debug/vars")
	handle("/")

	const notFound = "404 page not found\n"
	for path, want := range map[string]string{
		"/shop/7": "GET /shop/{item}7", "/later": "/",
		"/debug/pprof/heap": notFound, "/debug/%70prof/heap": notFound, "/debug/vars": notFound,
	} {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
		if got := w.Body.String(); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}
