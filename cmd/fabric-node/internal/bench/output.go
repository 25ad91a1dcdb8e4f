package bench

import (
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
)

// An Object is the JSON output of bench.
type Object struct {
	Server    string   `json:"server"` // its version
	OwnServer bool     `json:"own_server"`
	Size      int      `json:"size"`
	Rounds    int      `json:"rounds"`
	Partial   bool     `json:"partial"` // the benchmark was interrupted
	Results   []Result `json:"results"`
}

type Result struct {
	What    string  `json:"what"`
	Unit    string  `json:"unit"`
	Plain   float64 `json:"plain"` // the figure of nats.go, in Unit
	Fabric  float64 `json:"fabric"`
	Ratio   float64 `json:"ratio"` // how many times as fast as nats.go the fabric is
	Lowest  float64 `json:"lowest"`
	Highest float64 `json:"highest"`
	Rounds  int     `json:"rounds"` // how many were finished
	Noisy   bool    `json:"noisy"`
	Partial bool    `json:"partial"`
	Error   string  `json:"error,omitempty"`
}

func newBenchResult(b benchmark, rounds []timing, want int, err error) Result {
	r := Result{What: b.Name, Unit: b.unit, Rounds: len(rounds), Partial: len(rounds) < want}
	if err != nil {
		r.Error = err.Error()
	}
	if len(rounds) == 0 {
		return r
	}
	v := summarize(rounds)
	r.Plain, r.Fabric = b.toUnit(v.plain), b.toUnit(v.fabric)
	r.Ratio, r.Lowest, r.Highest, r.Noisy = rounded(v.ratio), rounded(v.lowestRatio), rounded(v.highestRatio), v.noisy
	return r
}

// toUnit converts the time for one operation to the benchmark's unit.
func (b benchmark) toUnit(each time.Duration) float64 {
	if b.unit == msPerOp {
		return rounded(screen.Milliseconds(each))
	}
	return rounded(b.scale / each.Seconds())
}

// rounded keeps four digits. No round is as precise as that.
func rounded(x float64) float64 {
	if x == 0 {
		return 0
	}
	unit := math.Pow(10, math.Floor(math.Log10(x))-3)
	return math.Round(x/unit) * unit
}

func showBench(a *cli.App, all Object) error {
	if !a.Table() {
		return a.Object(all)
	}
	l := screen.NewTable("WHAT", ">NATS.GO", ">FABRIC", "UNIT", ">RATIO", ">LOWEST", ">HIGHEST", "NOTE")
	for _, r := range all.Results {
		if r.Rounds == 0 {
			l.Add(r.What, "", "", "", "", "", "", "failed")
			continue
		}
		l.Add(r.What, r.Short(r.Plain), r.Short(r.Fabric), r.Unit, fmt.Sprintf("%.2f", r.Ratio),
			fmt.Sprintf("%.2f", r.Lowest), fmt.Sprintf("%.2f", r.Highest), r.note(all.Rounds))
	}
	if len(all.Results) > 0 {
		if err := a.List(l); err != nil {
			return err
		}
	}
	if all.Partial {
		a.Note("partial: it was interrupted")
	}
	return nil
}

func (r Result) note(rounds int) string {
	var notes []string
	if r.Noisy {
		notes = append(notes, "noisy")
	}
	if r.Error != "" {
		notes = append(notes, "failed")
	}
	if r.Partial {
		notes = append(notes, fmt.Sprintf("partial, %d of %d", r.Rounds, rounds))
	}
	return strings.Join(notes, ", ")
}

// Short formats a figure with three digits. A large rate gets a letter for its thousands: k, M or G.
func (r Result) Short(x float64) string {
	thousands := ""
	for _, letter := range []string{"k", "M", "G"} {
		if x >= 999.5 && r.Unit != msPerOp {
			x, thousands = x/1000, letter
		}
	}
	digits := 0
	if x < 9.995 {
		digits = 2
	} else if x < 99.95 {
		digits = 1
	}
	return fmt.Sprintf("%.*f%s", digits, x, thousands)
}

// A StatusLine is a line at a terminal. Each new text overwrites the last one.
type StatusLine struct {
	w     io.Writer // nil: nothing is shown
	shown int
}

// maxProgress is how many columns a StatusLine takes at most.
const maxProgress = 79

func newStatusLine(a *cli.App) *StatusLine {
	if a.Opts.Quiet || !screen.IsTerminal(a.RawErr) {
		return &StatusLine{}
	}
	return &StatusLine{w: a.RawErr}
}

// line shows a text. It does no escaping, so the text must contain no line breaks and no user input.
func (l *StatusLine) line(format string, args ...any) {
	if l.w == nil {
		return
	}
	text := fmt.Sprintf(format, args...)
	text = text[:min(len(text), maxProgress)]
	fmt.Fprintf(l.w, "\r%-*s", l.shown, text)
	l.shown = len(text)
}

// clear removes the line.
func (l *StatusLine) clear() {
	if l.shown > 0 {
		l.line("")
		fmt.Fprint(l.w, "\r")
	}
}
