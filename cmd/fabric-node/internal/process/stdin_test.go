//go:build unix

package process

import (
	"io"
	"os"
	"path/filepath"
	"testing"
)

// Each command gets a whole file that nobody has read from, and the caller can still read it afterwards.
func TestRedirectedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "list")
	if err := os.WriteFile(path, []byte("one\ntwo\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for range 2 {
		content, done := RedirectedFile(file)
		r := start(t, Spec{Stdin: content}, "cat")
		r.result()
		if got := r.rest(); got != "one\ntwo\n" {
			t.Errorf("the command reads %q, want the file", got)
		}
		done()
	}
	first := make([]byte, 4)
	if _, err := io.ReadFull(file, first); err != nil || string(first) != "one\n" {
		t.Errorf("the caller reads %q, %v; want the first line", first, err)
	}
	if content, _ := RedirectedFile(file); content != nil || HasPipedData(file) {
		t.Error("the rest of a file that the caller is reading is passed on, or causes a warning")
	}
}

func TestHasPipedData(t *testing.T) {
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	empty := HasPipedData(out)
	in.WriteString("x")
	in.Close()
	filled := HasPipedData(out)
	content, _ := RedirectedFile(out)
	data, _ := io.ReadAll(out)
	if ended := HasPipedData(out); empty || !filled || ended || content != nil || string(data) != "x" {
		t.Errorf("HasPipedData is %t when empty, %t when filled and %t at the end; the pipe has %q, and is passed on: %t", empty, filled, ended, data, content != nil)
	}
}
