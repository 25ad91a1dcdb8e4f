package screen

import "testing"

// A command is never broken, and gets a line of its own if the advice is too long.
func TestAdvice(t *testing.T) {
	for _, tt := range []struct {
		what  string
		limit int
		want  string
	}{
		{"do the job: fabric-node cron backup --run", 0, "fix: do the job: fabric-node cron backup --run\n"},
		{"do the job: fabric-node cron backup --run", 80, "fix: do the job: fabric-node cron backup --run\n"},
		{"do the job: fabric-node cron backup --run", 20, "fix: do the job:\n     fabric-node cron backup --run\n"},
		{"see fabric-node repair --help", 20, "fix: see fabric-node repair --help\n"},
		{"give each job a name", 20, "fix: give each job a\n     name\n"},
	} {
		if got := Advice("fix: ", tt.what, tt.limit); got != tt.want {
			t.Errorf("Advice(%q, %d) = %q, want %q", tt.what, tt.limit, got, tt.want)
		}
	}
}
