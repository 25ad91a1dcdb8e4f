package screen

import "testing"

// A command that does not fit gets its own lines, which a shell reads as one. Words and quoted names are never broken.
func TestAdvice(t *testing.T) {
	for _, tt := range []struct {
		what  string
		limit int
		want  string
	}{
		{"do the job: fabric-node cron backup --run", 0, "fix: do the job: fabric-node cron backup --run\n"},
		{"do the job: fabric-node cron backup --run", 80, "fix: do the job: fabric-node cron backup --run\n"},
		{"do the job: fabric-node cron backup --run", 34, "fix: do the job:\n     fabric-node cron backup --run\n"},
		{"fabric-node job run backup -k shop -e dev", 37, "fix: fabric-node job run backup \\\n       -k shop -e dev\n"},
		{`fabric-node show 'a  b'\''c d' --context 'x y' $'e\' f' --all -q`, 10, "fix: fabric-node \\\n       show \\\n       'a  b'\\''c d' \\\n       --context 'x y' \\\n       $'e\\' f' \\\n       --all \\\n       -q\n"},
		{"give each job a name", 20, "fix: give each job a\n     name\n"},
	} {
		if got := Advice("fix: ", tt.what, tt.limit); got != tt.want {
			t.Errorf("Advice(%q, %d) = %q, want %q", tt.what, tt.limit, got, tt.want)
		}
	}
}
