package web

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"

	"github.com/natsfabric/natsfabric/internal/base/defaultlog"
	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

var (
	//go:embed page.html
	markup string
	//go:embed page.css
	style string
	//go:embed script/*.js
	scriptFiles embed.FS
)

// joinScript concatenates the files of the script in the order of their names.
func joinScript() string {
	var script strings.Builder
	names, _ := fs.Glob(scriptFiles, "script/*.js") // cannot fail: the pattern is valid
	for _, name := range names {
		data, _ := scriptFiles.ReadFile(name) // cannot fail: the file is embedded
		script.Write(data)
	}
	return script.String()
}

// Config says what a [Page] shows, and to whom.
type Config struct {
	// Fabric selects the fabric, by a Node or a connection.
	Fabric status.Config
	// Hosts are the host names under which the dashboard may be opened from other machines, such as
	// "status.example.com", without a port. By default it is available only on this machine.
	Hosts []string
	// Always keeps reading the fabric while there are no viewers. By default reading stops when the last
	// viewer leaves, or an hour later if the fabric has no recorder, so that a returning viewer sees the
	// last hour.
	Always bool
	// CompleteAdvice, if set, rewrites the Fix and Next of each problem. Their commands name only
	// the fabric, so use it to add the flags with which the viewers reach its servers.
	CompleteAdvice func(text string) string
	// Logger gets state changes and swallowed errors. By default, only warnings and errors are
	// logged, to [slog.Default].
	Logger *slog.Logger
}

// A Page is the [http.Handler] of the dashboard. It is safe for concurrent use.
type Page struct {
	cfg    Config
	hosts  map[string]bool
	html   []byte
	policy string // for the header Content-Security-Policy

	watcher *statuswatch.Watcher
	locks   lockList

	mu      sync.Mutex      // guards encoded
	encoded encodedSnapshot // the latest snapshot that was sent to a viewer
}

// New returns the dashboard of a fabric. It does no I/O. The dashboard stops when ctx is canceled or Close
// is called.
func New(ctx context.Context, cfg Config) (*Page, error) {
	if cfg.Fabric.Node == nil && cfg.Fabric.Conn == nil {
		return nil, errors.Join(status.ErrConfig, errors.New("set Fabric.Node or Fabric.Conn"))
	}
	if cfg.Logger == nil {
		cfg.Logger = defaultlog.Warnings()
	}
	p := &Page{cfg: cfg, hosts: map[string]bool{}}
	for _, h := range cfg.Hosts {
		p.hosts[normalizeHost(h)] = true
	}
	script := joinScript()
	p.html = []byte(strings.NewReplacer("{{style}}", style, "{{script}}", script).Replace(markup))
	p.policy = "default-src 'none'; style-src " + cspHash(style) + "; script-src " + cspHash(script) +
		"; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
	p.watcher = statuswatch.Start(ctx, statuswatch.Config{Fabric: cfg.Fabric, Always: cfg.Always, Logger: cfg.Logger})
	return p, nil
}

// Close stops the dashboard and waits for its goroutines to exit. Requests that are in flight return soon
// after.
func (p *Page) Close() { p.watcher.Close() }

// completeProblem returns problem with the advice that viewers get.
func (p *Page) completeProblem(problem status.Problem) status.Problem {
	if complete := p.cfg.CompleteAdvice; complete != nil {
		problem.Fix = complete(problem.Fix)
		problem.Next = complete(problem.Next)
	}
	return problem
}

// completeProblems returns a shallow copy of f, with the advice that viewers get. f may be nil.
func (p *Page) completeProblems(f *status.Fabric) *status.Fabric {
	if f == nil {
		return nil
	}
	completed := *f
	completed.Problems = make([]status.Problem, len(f.Problems))
	for i, problem := range f.Problems {
		completed.Problems[i] = p.completeProblem(problem)
	}
	return &completed
}

func cspHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
}

// normalizeHost returns the host of a Host header or an address, in lower case and without port, brackets
// or final dot.
func normalizeHost(s string) string {
	if h, _, err := net.SplitHostPort(s); err == nil {
		s = h
	}
	return strings.ToLower(strings.TrimSuffix(strings.Trim(s, "[]"), "."))
}

// hostAllowed reports whether to serve r. Its Host header must be one of Config.Hosts, or else name this
// machine in a request that arrived on a loopback address.
func (p *Page) hostAllowed(r *http.Request) bool {
	host := normalizeHost(r.Host)
	if p.hosts[host] {
		return true
	}
	if ip := net.ParseIP(host); host != "localhost" && !strings.HasSuffix(host, ".localhost") && (ip == nil || !ip.IsLoopback()) {
		return false
	}
	to, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return !ok || to.IP.IsLoopback() // any other kind of address is a local socket
}

func (p *Page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Security-Policy", p.policy)
	switch {
	case !p.hostAllowed(r):
		http.Error(w, "The dashboard is not served under that host name, or not to other machines. Allow the name with --http-host, or with Config.Hosts in Go.", http.StatusMisdirectedRequest)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "the dashboard is read-only", http.StatusMethodNotAllowed)
	default:
		p.route(w, r)
	}
}

func (p *Page) route(w http.ResponseWriter, r *http.Request) {
	switch strings.TrimPrefix(r.URL.Path, "/") {
	case "":
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Write(p.html) // fails only if the client has disconnected
	case "events":
		p.serveEvents(w, r)
	case "status.json":
		p.serveJSON(w, r)
	case "locks.json":
		p.serveLocks(w, r)
	case "status.txt":
		p.serveText(w, r)
	default:
		http.NotFound(w, r)
	}
}
