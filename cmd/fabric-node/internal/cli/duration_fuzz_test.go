package cli

import (
	"strings"
	"testing"
	"time"
)

// A duration means what it does in Go, and never overflows into the other sign.
func FuzzParseDuration(f *testing.F) {
	for _, text := range []string{"1d12h", "-0.5d1s", "90s", "106751d23h47m16s", "-106752d", "-2562047h47m16.854775808s"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseDuration(text)
		if want, goErr := time.ParseDuration(text); goErr == nil && (got != want || err != nil) {
			t.Errorf("ParseDuration(%q) = %v, %v, want %v", text, got, err, want)
		}
		if got != 0 && (got < 0) != strings.HasPrefix(text, "-") {
			t.Errorf("ParseDuration(%q) = %v, want the sign of the text", text, got)
		}
	})
}
