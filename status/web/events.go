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
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// heartbeatInterval is how often each viewer gets a heartbeat, from which it detects a dead connection.
	heartbeatInterval = 5 * time.Second
	// writeTimeout limits how long a viewer may take to accept one event.
	writeTimeout = 10 * time.Second
	// readTimeout limits how long a request waits for a snapshot.
	readTimeout = 8 * time.Second
	// maxViewers limits the concurrent event streams.
	maxViewers = 200
)

// A viewer is one client of the event stream. It tracks what the client has been sent.
type viewer struct {
	page         *Page
	w            http.ResponseWriter
	control      *http.ResponseController
	lastSnapshot uint64 // the number of the last snapshot that was sent
	nextEvent    uint64 // the running number of the next history event
	historyFrom  time.Time
	historySent  bool
	noRecorder   bool // as it was last sent
	// acceptsPatches is set if the client has asked for a snapshotPatch in place of a snapshotDiff.
	// A tab that stays open during an upgrade keeps its script, which may not know patches.
	acceptsPatches bool
}

// serveEvents streams the current state and then its changes, until the client disconnects.
func (p *Page) serveEvents(w http.ResponseWriter, r *http.Request) {
	if p.watcher.Viewers() >= maxViewers {
		http.Error(w, "the dashboard has too many viewers; try again later", http.StatusServiceUnavailable)
		return
	}
	defer p.watcher.AddViewer()()
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // for nginx
	v := &viewer{page: p, w: w, control: http.NewResponseController(w), acceptsPatches: r.URL.Query().Has("patches")}
	if err := v.control.SetReadDeadline(time.Time{}); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return
	}
	beat := time.NewTicker(heartbeatInterval)
	defer beat.Stop()
	err := v.send("beat", heartbeat())
	for err == nil {
		now, snapshotChanged := p.watcher.Current()
		past, pastChanged := p.watcher.History()
		if err = cmp.Or(v.sendHistory(past), v.sendSnapshot(now)); err != nil {
			break
		}
		select {
		case <-snapshotChanged:
		case <-pastChanged:
		case <-beat.C:
			err = v.send("beat", heartbeat())
		case <-r.Context().Done():
			return
		case <-p.watcher.Done():
			return
		}
	}
	p.cfg.Logger.Debug("viewer disconnected", "err", err)
}

func heartbeat() []byte {
	return fmt.Appendf(nil, `{"time":%q}`, time.Now().UTC().Format(time.RFC3339Nano))
}

// send writes one server-sent event. It overrides the HTTP server's write timeout, which would end the
// stream.
func (v *viewer) send(name string, data []byte) error {
	if err := v.control.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return err
	}
	if _, err := fmt.Fprintf(v.w, "event: %s\ndata: %s\n\n", name, data); err != nil {
		return err
	}
	return v.control.Flush()
}

// sendSnapshot sends s as a diff if the viewer has the previous snapshot, and in full otherwise. It also
// reports outages.
func (v *viewer) sendSnapshot(s statuswatch.Snapshot) error {
	last := v.lastSnapshot
	if s.Number == last || s.Fabric == nil && s.Outage == nil {
		return nil
	}
	v.lastSnapshot = s.Number
	f := v.page.encode(s)
	if f.diff != nil && last == s.Number-1 {
		if v.acceptsPatches {
			return v.send("patch", f.patch())
		}
		return v.send("change", f.diff())
	}
	if s.Fabric != nil && (s.Outage == nil || last == 0) {
		if err := v.send("fabric", f.full()); err != nil {
			return err
		}
	}
	if s.Outage == nil {
		return nil
	}
	event := outageEvent{Since: s.Outage.Since.UTC(), Reason: outageReason(s.Outage.Err), PID: v.page.pid()}
	if problem := outageProblem(s.Outage.Err); problem != nil {
		event.Problem = new(v.page.completeProblem(*problem))
	}
	return v.send("away", marshal(event))
}

// An outageEvent tells viewers since when the fabric cannot be read, and why.
type outageEvent struct {
	Since  time.Time  `json:"since"`
	Reason string     `json:"reason"`
	PID    fabric.PID `json:"pid,omitempty"` // of the process that serves the page
	// Problem is set if the servers say why the fabric cannot be read.
	Problem *status.Problem `json:"problem,omitempty"`
}

// pid returns the PID of the process that serves the page, if it has a node.
func (p *Page) pid() fabric.PID {
	if node := p.cfg.Fabric.Node; node != nil {
		return node.PID()
	}
	return ""
}

// outageProblem returns the problem that err names, or nil.
func outageProblem(err error) *status.Problem {
	if outage, ok := errors.AsType[*status.OutageError](err); ok {
		return &outage.Problem
	}
	return nil
}

// outageReason describes why the fabric cannot be read, without revealing server names or addresses.
func outageReason(err error) string {
	switch {
	case errors.Is(err, fabric.ErrDisconnected) && !kv.IsNoLeader(err):
		return "the connection to NATS was lost"
	case outageProblem(err) != nil:
		return outageProblem(err).Text
	case errors.Is(err, fabric.ErrConnClosed):
		return "this process has left the fabric"
	}
	return "NATS does not respond"
}

// sendHistory sends the events that the viewer lacks, or the whole history if it was reset.
func (v *viewer) sendHistory(h statuswatch.History) error {
	end := h.First + uint64(len(h.Events))
	if v.historySent && v.nextEvent >= h.First && v.historyFrom.Equal(h.From) && v.noRecorder == h.NoRecorder {
		if v.nextEvent == end {
			return nil
		}
		events := h.Events[v.nextEvent-h.First:]
		v.nextEvent = end
		return v.send("happened", marshal(events))
	}
	events := h.Events
	if events == nil {
		events = []status.Event{}
	}
	v.historySent, v.nextEvent, v.historyFrom = true, end, h.From
	v.noRecorder = h.NoRecorder
	return v.send("past", marshal(struct {
		From     time.Time      `json:"from"`
		Recorded bool           `json:"recorded"`
		Events   []status.Event `json:"events"`
	}{h.From, !h.NoRecorder, events}))
}

// awaitSnapshot waits for a snapshot that includes the members' vitals.
func (p *Page) awaitSnapshot(ctx context.Context) (*status.Fabric, error) {
	defer p.watcher.AddViewer()()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	for {
		now, changed := p.watcher.Current()
		switch {
		case now.Outage != nil:
			return nil, fmt.Errorf("%s, since %s", outageReason(now.Outage.Err), now.Outage.Since.Format(time.TimeOnly))
		case now.Fabric != nil && now.Detail == statuswatch.WithVitals:
			return now.Fabric, nil
		}
		select {
		case <-changed:
		case <-p.watcher.Done():
			return nil, errors.New("this process is shutting down")
		case <-ctx.Done():
			return nil, errors.New("reading the fabric timed out")
		}
	}
}

// pastSnapshot returns the snapshot of a past moment. Its Unread includes the parts that are never
// recorded, so that they do not seem to have been empty.
func (p *Page) pastSnapshot(ctx context.Context, moment time.Time) (*status.Fabric, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	f, err := p.watcher.At(ctx, moment)
	switch {
	case errors.Is(err, status.ErrNoHistory):
		return nil, err
	case errors.Is(err, fabric.ErrPermission):
		return nil, errors.New("this process has no permission to read the history")
	case err != nil:
		p.cfg.Logger.Debug("cannot read the history", "err", err)
		return nil, errors.New(outageReason(err))
	}

	for _, part := range []string{"jobs", "consumer groups", "locks", "shared values", "mail"} {
		f.Unread = append(f.Unread, status.Unread{Part: part, Reason: "the history does not record them"})
	}
	return f, nil
}

// requestedSnapshot returns the current snapshot, or the one for the query parameter at. If there is none,
// it writes an error response and returns nil.
func (p *Page) requestedSnapshot(w http.ResponseWriter, r *http.Request) *status.Fabric {
	var f *status.Fabric
	var err error
	if at := r.URL.Query().Get("at"); at == "" {
		f, err = p.awaitSnapshot(r.Context())
	} else {
		moment, parseErr := time.Parse(time.RFC3339, at)
		if parseErr != nil {
			http.Error(w, "at must be a time in RFC 3339, such as 2026-12-21T14:42:07Z", http.StatusBadRequest)
			return nil
		}
		f, err = p.pastSnapshot(r.Context(), moment)
	}
	switch {
	case errors.Is(err, status.ErrNoHistory):
		http.Error(w, "there is no history for that time", http.StatusNotFound)
	case err != nil:
		http.Error(w, stripControls(err.Error()), http.StatusServiceUnavailable)
	default:
		return p.completeProblems(f)
	}
	return nil
}

// serveJSON responds with a snapshot in JSON.
func (p *Page) serveJSON(w http.ResponseWriter, r *http.Request) {
	if f := p.requestedSnapshot(w, r); f != nil {
		w.Header().Set("Content-Type", "application/json")
		w.Write(marshal(f)) // fails only if the client has disconnected
	}
}

// serveText responds with a snapshot as plain text.
func (p *Page) serveText(w http.ResponseWriter, r *http.Request) {
	f := p.requestedSnapshot(w, r)
	if f == nil {
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	defer t.Flush()
	fmt.Fprintf(t, "%s/%s at %s; members: %d\n\n", f.Cluster, f.Env, f.Time.Format(time.DateTime), len(f.Members))
	for cause, below := range f.Causes() {
		fmt.Fprintf(t, "%s: %s", cause.Severity, stripControls(cause.Text))
		if cause.Next != "" { // past problems have none
			fmt.Fprintf(t, "; see: %s", stripControls(cause.Next))
		}
		fmt.Fprintln(t)
		for _, so := range below {
			fmt.Fprintf(t, "  so: %s\n", stripControls(so.Text))
		}
		if cause.Fix != "" {
			fmt.Fprintf(t, "  fix: %s\n", stripControls(cause.Fix))
		}
	}
	for _, u := range f.Unread {
		fmt.Fprintf(t, "cannot show the %s: %s\n", stripControls(u.Part), stripControls(u.Reason))
	}
	for _, e := range f.Elections {
		if !e.Job && !e.Seat {
			fmt.Fprintf(t, "%s\t%s\n", e.Name, cmp.Or(string(e.PID), "no leader"))
		}
	}
	for _, j := range f.Jobs {
		fmt.Fprintf(t, "%s\t%s\n", j.Name, stripControls(j.Outcome()))
	}
	for _, s := range f.Streams {
		keys := fmt.Sprintf("%d stuck", s.StuckKeys)
		if s.PostponedKeys > 0 {
			keys += fmt.Sprintf(", %d postponed", s.PostponedKeys)
		}
		fmt.Fprintf(t, "%s\t%s behind in %s, %s\n", s.Group, s.BacklogText(), stripControls(s.Name), keys)
	}
	for _, l := range f.Locks.Busiest {
		fmt.Fprintf(t, "lock %s\t%d of %d held, %d waiting\n", stripControls(l.Name), l.Held, l.Limit, l.Waiting)
	}
	for _, set := range f.Values.Sets {
		fmt.Fprintf(t, "set %s\t%d of %d keys, %d bytes\n", set.Name, set.Keys, f.Values.MaxKeys, set.Bytes)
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
			silent = "\tno reply"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s%s\n", m.PID, stripControls(m.Host), strings.Join(m.Leads, ", "), strings.Join(holds, ", "), silent)
	}
	for _, d := range f.Gone {
		how := cmp.Or(stripControls(d.Reason), "left")
		if d.Removed {
			how = "removed"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\n", d.PID, stripControls(d.Host), how)
	}
}

// stripControls replaces control characters and line breaks, because curl passes them to the terminal.
func stripControls(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp) {
			return '\uFFFD'
		}
		return r
	}, s)
}
