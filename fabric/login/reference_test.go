package login

import "testing"

// In lower case, these passwords have more bytes: two are Latin-1, and one is valid UTF-8.
func TestPasswordWithColonIsNoReference(t *testing.T) {
	for _, password := range []string{"gr\xfc\xdfe:1", "\xe9:", "ȺȺ:"} {
		if got, err := (reference{text: password}).value(); got != password || err != nil {
			t.Errorf("got %q, %v, want %q", got, err, password)
		}
	}
}
