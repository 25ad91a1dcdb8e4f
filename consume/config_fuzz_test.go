package consume

import (
	"errors"
	"testing"
	"time"
)

// ParseStart returns a ConfigError, or a Start with at most one field.
func FuzzParseStart(f *testing.F) {
	for _, text := range []string{"new", "112", "0", "90m", "-1h", "2026-12-24", "2026-12-24T18:00:00+01:00", "18446744073709551616"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, err := ParseStart(text)
		if err != nil {
			if !errors.Is(err, ErrConfig) {
				t.Errorf("ParseStart(%q) = %v, want ErrConfig", text, err)
			}
			return
		}
		if err := s.check(); err != nil && !s.At.After(time.Now()) {
			t.Errorf("ParseStart(%q) = %+v, which Join refuses: %v", text, s, err)
		}
	})
}
