package web

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// beatEvery is how often the page's server tells each viewer that it is there.
	beatEvery = 5 * time.Second
	// writeTime is how long a viewer may take to read what was sent to it.
	writeTime = 10 * time.Second
	// readTime bounds how long a request waits for the fabric.
	readTime = 8 * time.Second
	// maxViewers is how many viewers may follow the events at the same time.
	maxViewers = 200
)

// A viewer follows the events over one connection.
type viewer struct {
	page    *Page
	w       http.ResponseWriter
	control *http.ResponseController
	scene   uint64 // the number of the last scene that was sent
	event   uint64 // the number of the next event
	from    time.Time
	told    bool // the viewer has been sent the past
}

// events sends the fabric, and then what changes, until the viewer has gone.
func (p *Page) events(w http.ResponseWriter, r *http.Request) {
	if p.watcher.Viewers() >= maxViewers {
		http.Error(w, "too many people look at this page", http.StatusServiceUnavailable)
		return
	}
	defer p.watcher.Enter()()
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // for nginx
	v := &viewer{page: p, w: w, control: http.NewResponseController(w)}
	if err := v.control.SetReadDeadline(time.Time{}); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return
	}
	beat := time.NewTicker(beatEvery)
	defer beat.Stop()
	err := v.send("beat", beatNow())
	for err == nil {
		now, sceneChanged := p.watcher.Now()
		past, pastChanged := p.watcher.Past()
		if err = cmp.Or(v.remember(past), v.show(now)); err != nil {
			break
		}
		select {
		case <-sceneChanged:
		case <-pastChanged:
		case <-beat.C:
			err = v.send("beat", beatNow())
		case <-r.Context().Done():
			return
		case <-p.watcher.Done():
			return
		}
	}
	p.cfg.Logger.Debug("a viewer has gone", "err", err)
}

func beatNow() []byte {
	return fmt.Appendf(nil, `{"time":%q}`, time.Now().UTC().Format(time.RFC3339Nano))
}

// send sends one event. It replaces the server's timeouts, which are meant for answers that end.
func (v *viewer) send(name string, data []byte) error {
	if err := v.control.SetWriteDeadline(time.Now().Add(writeTime)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return err
	}
	if _, err := fmt.Fprintf(v.w, "event: %s\ndata: %s\n\n", name, data); err != nil {
		return err
	}
	return v.control.Flush()
}

// show sends the part of s that the viewer has not seen.
func (v *viewer) show(s statuswatch.Scene) error {
	last := v.scene
	if s.Number == last || s.Fabric == nil && s.Away == nil {
		return nil
	}
	v.scene = s.Number
	f := v.page.frameOf(s)
	if f.change != nil && last == s.Number-1 {
		return v.send("change", f.change())
	}
	if s.Fabric != nil && (s.Away == nil || last == 0) {
		if err := v.send("fabric", f.whole()); err != nil {
			return err
		}
	}
	if s.Away == nil {
		return nil
	}
	return v.send("away", encoded(away{s.Away.Since.UTC(), reasonOf(s.Away.Err), v.page.pid()}))
}

// away tells viewers since when the fabric cannot be read, and why.
type away struct {
	Since  time.Time  `json:"since"`
	Reason string     `json:"reason"`
	PID    fabric.PID `json:"pid,omitempty"` // of the process that serves the page
}

// pid returns the PID of the process that serves the page, if it has a node.
func (p *Page) pid() fabric.PID {
	if node := p.cfg.Fabric.Node; node != nil {
		return node.PID()
	}
	return ""
}

// reasonOf says why the fabric cannot be read. It does not name servers or their addresses.
func reasonOf(err error) string {
	switch {
	case errors.Is(err, fabric.ErrDisconnected):
		return "the connection to NATS is lost"
	case errors.Is(err, fabric.ErrConnClosed):
		return "this process has left the fabric"
	}
	return "NATS does not answer"
}

// remember sends the part of the past that the viewer does not know.
func (v *viewer) remember(h statuswatch.Past) error {
	end := h.First + uint64(len(h.Events))
	if v.told && v.event >= h.First && v.from.Equal(h.From) {
		if v.event == end {
			return nil
		}
		events := h.Events[v.event-h.First:]
		v.event = end
		return v.send("happened", encoded(events))
	}
	events := h.Events
	if events == nil {
		events = []status.Event{}
	}
	v.told, v.event, v.from = true, end, h.From
	return v.send("past", encoded(struct {
		From     time.Time      `json:"from"`
		Recorded bool           `json:"recorded"`
		Events   []status.Event `json:"events"`
	}{h.From, h.Recorded, events}))
}

// read waits for a snapshot that includes the answers of the members.
func (p *Page) read(ctx context.Context) (*status.Fabric, error) {
	defer p.watcher.Enter()()
	ctx, cancel := context.WithTimeout(ctx, readTime)
	defer cancel()
	for {
		now, changed := p.watcher.Now()
		switch {
		case now.Away != nil:
			return nil, fmt.Errorf("%s, since %s", reasonOf(now.Away.Err), now.Away.Since.Format(time.TimeOnly))
		case now.Fabric != nil && now.Effort == statuswatch.Looks:
			return now.Fabric, nil
		}
		select {
		case <-changed:
		case <-p.watcher.Done():
			return nil, errors.New("this process is about to end")
		case <-ctx.Done():
			return nil, errors.New("the fabric cannot be read in time")
		}
	}
}

// snapshot returns a snapshot of the present, or of the moment that the request names. If there is none, it answers with
// the reason, and returns nil.
func (p *Page) snapshot(w http.ResponseWriter, r *http.Request) *status.Fabric {
	var f *status.Fabric
	var err error
	if at := r.URL.Query().Get("at"); at == "" {
		f, err = p.read(r.Context())
	} else {
		moment, parseErr := time.Parse(time.RFC3339, at)
		if parseErr != nil {
			http.Error(w, "at is no time as 2026-12-21T14:42:07Z", http.StatusBadRequest)
			return nil
		}
		ctx, cancel := context.WithTimeout(r.Context(), readTime)
		defer cancel()
		f, err = p.watcher.At(ctx, moment)
	}
	switch {
	case errors.Is(err, status.ErrNoHistory):
		http.Error(w, "nobody recorded the fabric then", http.StatusNotFound)
	case err != nil:
		http.Error(w, plain(err.Error()), http.StatusServiceUnavailable)
	default:
		return f
	}
	return nil
}

// json answers with a snapshot for programs.
func (p *Page) json(w http.ResponseWriter, r *http.Request) {
	if f := p.snapshot(w, r); f != nil {
		w.Header().Set("Content-Type", "application/json")
		w.Write(encoded(f)) // this fails only if the reader has gone
	}
}

// text answers with a snapshot for people.
func (p *Page) text(w http.ResponseWriter, r *http.Request) {
	f := p.snapshot(w, r)
	if f == nil {
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	defer t.Flush()
	fmt.Fprintf(t, "%s/%s at %s; members: %d\n\n", f.Cluster, f.Env, f.Time.Format(time.DateTime), len(f.Members))
	for cause, below := range f.Causes() {
		fmt.Fprintf(t, "%s: %s", cause.Severity, plain(cause.Text))
		if cause.Next != "" { // a problem of the past has none
			fmt.Fprintf(t, "; see: %s", plain(cause.Next))
		}
		fmt.Fprintln(t)
		for _, so := range below {
			fmt.Fprintf(t, "  so: %s\n", plain(so.Text))
		}
		if cause.Fix != "" {
			fmt.Fprintf(t, "  fix: %s\n", plain(cause.Fix))
		}
	}
	for _, e := range f.Elections {
		if !e.Job && !e.Seat {
			fmt.Fprintf(t, "%s\t%s\n", e.Name, cmp.Or(string(e.PID), "nobody leads"))
		}
	}
	for _, j := range f.Jobs {
		fmt.Fprintf(t, "%s\t%s\n", j.Name, plain(j.Outcome()))
	}
	for _, s := range f.Streams {
		fmt.Fprintf(t, "%s\t%d behind in %s, %d stuck\n", s.Group, s.Behind, plain(s.Name), s.StuckKeys)
	}
	for _, g := range f.Groups {
		fmt.Fprintf(t, "%s\t%d of %d held\n", g.Name, g.Held, g.Total)
	}
	fmt.Fprint(t, "\n")
	for _, m := range f.Members {
		holds := make([]string, len(m.Holds))
		for i, h := range m.Holds {
			holds[i] = fmt.Sprintf("%s %d held", h.Group, h.Count)
		}
		silent := ""
		if m.Silent {
			silent = "\tno answer"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s%s\n", m.PID, plain(m.Host), strings.Join(m.Leads, ", "), strings.Join(holds, ", "), silent)
	}
	for _, d := range f.Gone {
		fmt.Fprintf(t, "%s\t%s\t%s\n", d.PID, plain(d.Host), cmp.Or(plain(d.Reason), "it left"))
	}
}

// plain returns text in one line that cannot control a terminal, because curl prints it as it is.
func plain(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp) {
			return '\uFFFD'
		}
		return r
	}, s)
}
