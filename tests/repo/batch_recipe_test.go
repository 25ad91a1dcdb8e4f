//go:build unix

package repo

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// printingNATS stands in for the nats command. It prints the body of each "nats pub" in brackets, and
// fails for the body "refused".
const printingNATS = `#!/bin/sh
[ "$1" = pub ] || exit 0
shift 4
printf '[%s]' "$@"
[ "$1" != refused ]
`

func TestBatchRecipeStoresOneItemForEachLine(t *testing.T) {
	_, section, found := strings.Cut(checkout.Read(t, "docs/balancing.md"), "## Run a batch\n")
	if !found {
		t.Fatal(`docs/balancing.md has no section "Run a batch"`)
	}
	recipe := checkout.Blocks(section)[1].Text // the first block is the batch of balance
	dir := t.TempDir()
	natstest.Check(t, os.WriteFile(filepath.Join(dir, "nats"), []byte(printingNATS), 0o700))

	for _, tt := range []struct {
		name, list, want string
		fails            bool
	}{
		{name: "saved on Unix", list: "a\nb\n", want: "[a][b]"},
		{name: "saved on Windows", list: "\ufeffa\r\n\r\nb\r\n", want: "[a][b]"},
		{name: "blank lines", list: "\na\n\n \t\nb\n\n", want: "[a][b]"},
		{name: "no newline at the end", list: "a\nb", want: "[a][b]"},
		{name: "empty file", list: "", want: ""},
		{name: "only a byte order mark", list: "\ufeff", want: ""},
		{name: "special characters", list: " a  b \n-n\n0\nit's \"$x\" \\n\né\n", want: `[ a  b ][-n][0][it's "$x" \n][é]`},
		{name: "an item is not stored", list: "refused\nb\n", want: "[refused][b]", fails: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			natstest.Check(t, os.WriteFile(filepath.Join(dir, "pages.txt"), []byte(tt.list), 0o600))
			cmd := exec.CommandContext(t.Context(), "sh", "-c", recipe)
			cmd.Dir = dir
			cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))

			got, err := cmd.CombinedOutput()

			if string(got) != tt.want {
				t.Errorf("the list %q gave %q, want %q", tt.list, got, tt.want)
			}
			if failed := err != nil; failed != tt.fails {
				t.Errorf("the list %q gave the error %v, want a failure: %v", tt.list, err, tt.fails)
			}
		})
	}
}
