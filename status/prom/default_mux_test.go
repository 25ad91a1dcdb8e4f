package prom

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// This is not in tests/security, whose import of package embedded restricts the same path.
func TestDebugVarsAnswersOnlyLoopback(t *testing.T) {
	for peer, want := range map[string]int{"127.0.0.1:50000": http.StatusOK, "192.0.2.1:50000": http.StatusNotFound} {
		r := httptest.NewRequest("GET", "http://localhost/debug/vars", nil)
		r.RemoteAddr = peer

		w := httptest.NewRecorder()
		http.DefaultServeMux.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("%s gets the status %d, want %d", peer, w.Code, want)
		}
	}
}
