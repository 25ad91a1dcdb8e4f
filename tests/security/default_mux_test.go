package security

import (
	"net/http"
	"net/http/httptest"
	"testing"

	_ "github.com/natsfabric/natsfabric/embedded"
)

func TestDebugPathsAnswerOnlyDirectLoopbackRequests(t *testing.T) {
	const local, remote = "127.0.0.1:50000", "192.0.2.1:50000"
	for _, tt := range []struct {
		name, peer, host, header string
		want                     int
	}{
		{name: "the machine's own user", peer: local, host: "127.0.0.1:8080", want: http.StatusOK},
		{name: "by the name localhost", peer: local, host: "localhost:8080", want: http.StatusOK},
		{name: "over IPv6", peer: "[::1]:50000", host: "[::1]:8080", want: http.StatusOK},

		{name: "another machine", peer: remote, host: "shop.example", want: http.StatusNotFound},
		{name: "another machine that names loopback", peer: remote, host: "localhost", want: http.StatusNotFound},
		{name: "a local proxy that keeps the host", peer: local, host: "shop.example", want: http.StatusNotFound},
		{name: "a proxy on a Unix socket", peer: "@", host: "localhost", want: http.StatusNotFound},
		{name: "X-Forwarded-For", peer: local, host: "localhost", header: "X-Forwarded-For", want: http.StatusNotFound},
		{name: "X-Forwarded-Proto", peer: local, host: "localhost", header: "X-Forwarded-Proto", want: http.StatusNotFound},
		{name: "X-Real-IP", peer: local, host: "localhost", header: "X-Real-IP", want: http.StatusNotFound},
		{name: "Forwarded", peer: local, host: "localhost", header: "Forwarded", want: http.StatusNotFound},
		{name: "Via", peer: local, host: "localhost", header: "Via", want: http.StatusNotFound},
	} {
		for _, path := range []string{"/debug/vars", "/debug/pprof/", "/debug/pprof/cmdline", "/debug/pprof/symbol", "/debug/pprof/threadcreate"} {
			r := httptest.NewRequest("GET", "http://"+tt.host+path, nil)
			r.RemoteAddr = tt.peer
			if tt.header != "" {
				r.Header.Set(tt.header, "x")
			}

			w := httptest.NewRecorder()
			http.DefaultServeMux.ServeHTTP(w, r)
			if w.Code != tt.want {
				t.Errorf("%s: %s has the status %d, want %d", tt.name, path, w.Code, tt.want)
			}
		}
	}
}
