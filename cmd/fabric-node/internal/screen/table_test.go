package screen

import (
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/text"
)

// In a narrow terminal, names stay whole as long as there is another way. Longer ones keep their ends, which
// tell them apart, and leave room for the other columns.
func TestListingWithLongNames(t *testing.T) {
	for _, tt := range []struct {
		pids  []string
		wants []string
	}{
		{[]string{"checkout-worker-7d9f8b6c5d-x2x7k", "b"}, []string{"checkout-worker-7d9f8b6c5d-x2x7k", "billing"}},
		{
			[]string{strings.Repeat("payment-", 6) + "7d9f8b6c5d-x2x7k", strings.Repeat("payment-", 6) + "7d9f8b6c5d-q9q4z"},
			[]string{"payment-", "-x2x7k  ", "-q9q4z  ", "billing", "default 0-1"},
		},
	} {
		l := NewTable("MEMBER", "LEADS", "HOLDS", ">INBOX", ">MAIL", ">UP")
		l.Add(tt.pids[0], "billing", "default 0-1", "no answer", "", "1m40s")
		l.Add(tt.pids[1], strings.Repeat("long-election-", 4), strings.Repeat("long-group-", 4)+" 2-3", "0%", "", "1m40s")
		shown := l.Render(80)
		for _, want := range tt.wants {
			if !strings.Contains(shown, want) {
				t.Errorf("%q is missing in\n%s", want, shown)
			}
		}
		for line := range strings.Lines(shown) {
			if w := text.StringWidth(strings.TrimRight(line, "\n")); w > 80 {
				t.Errorf("a line has %d columns:\n%s", w, shown)
			}
		}
	}
	if got := TruncateMiddle("東京-web-1", 6); got != "東…b-1" {
		t.Errorf("got %q", got)
	}
}
