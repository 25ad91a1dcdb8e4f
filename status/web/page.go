package web

import (
	"context"
	"crypto/sha256"
	_ "embed" // of the files below
	"encoding/base64"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"

	"github.com/natsfabric/natsfabric/internal/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

var (
	//go:embed page.html
	markup string
	//go:embed page.css
	style string
	//go:embed page.js
	script string
)

// Config says what a [Page] shows, and to whom.
type Config struct {
	// Fabric names the fabric, by a Node or a connection.
	Fabric status.Config
	// Hosts are the names under which people open the page from other machines, as
	// "status.example.com", without a port. Default: this machine only.
	Hosts []string
	// Always: the page reads the fabric all the time. By default it reads while somebody looks, and for an
	// hour longer if the fabric has no recorder, so that it can show the last hour.
	Always bool
	// Logger gets state changes and swallowed errors. Default: discard.
	Logger *slog.Logger
}

// A Page is an [http.Handler]. It is safe for concurrent use.
type Page struct {
	cfg    Config
	hosts  map[string]bool
	html   []byte
	policy string // for the header Content-Security-Policy

	watcher *statuswatch.Watcher

	mu      sync.Mutex      // guards frame
	encoded encodedSnapshot // the frame of the newest scene that somebody has seen
}

// New returns the page of a fabric. It does no I/O. The page ends when ctx ends or Close is called.
func New(ctx context.Context, cfg Config) (*Page, error) {
	if cfg.Fabric.Node == nil && cfg.Fabric.Conn == nil {
		return nil, errors.Join(status.ErrConfig, errors.New("it has neither a Node nor a Conn"))
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	p := &Page{cfg: cfg, hosts: map[string]bool{}}
	for _, h := range cfg.Hosts {
		p.hosts[normalizeHost(h)] = true
	}
	p.html = []byte(strings.NewReplacer("{{style}}", style, "{{script}}", script).Replace(markup))
	p.policy = "default-src 'none'; style-src " + cspHash(style) + "; script-src " + cspHash(script) +
		"; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
	p.watcher = statuswatch.Start(ctx, statuswatch.Config{Fabric: cfg.Fabric, Always: cfg.Always, Logger: cfg.Logger})
	return p, nil
}

// Close ends the page, and waits until its goroutines have ended. Requests that are under way end soon
// after.
func (p *Page) Close() { p.watcher.Close() }

// Latest returns the newest snapshot. It returns nil if nobody looks at the page, or if NATS is away.
func (p *Page) Latest() *status.Fabric {
	if now, _ := p.watcher.Current(); now.Outage == nil {
		return now.Fabric
	}
	return nil
}

func cspHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
}

// normalizeHost returns the host in a Host header or an address, always in the same spelling.
func normalizeHost(s string) string {
	if h, _, err := net.SplitHostPort(s); err == nil {
		s = h
	}
	return strings.ToLower(strings.TrimSuffix(strings.Trim(s, "[]"), "."))
}

// hostAllowed reports whether a request may be answered. It may if it names one of the page's Hosts, or if it
// names this machine and came from it.
func (p *Page) hostAllowed(r *http.Request) bool {
	host := normalizeHost(r.Host)
	if p.hosts[host] {
		return true
	}
	if ip := net.ParseIP(host); host != "localhost" && !strings.HasSuffix(host, ".localhost") && (ip == nil || !ip.IsLoopback()) {
		return false
	}
	to, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return !ok || to.IP.IsLoopback() // another kind of address is a socket of this machine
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
		http.Error(w, "This page is not served under that name, or not from outside of its machine: see Config.Hosts, and --http-host of fabric-node.", http.StatusMisdirectedRequest)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "this page is for reading", http.StatusMethodNotAllowed)
	default:
		p.route(w, r)
	}
}

func (p *Page) route(w http.ResponseWriter, r *http.Request) {
	switch strings.TrimPrefix(r.URL.Path, "/") {
	case "":
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Write(p.html) // this fails only if the reader has gone
	case "events":
		p.serveEvents(w, r)
	case "status.json":
		p.serveJSON(w, r)
	case "status.txt":
		p.serveText(w, r)
	default:
		http.NotFound(w, r)
	}
}
