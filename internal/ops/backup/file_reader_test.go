package backup

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// These make up the smallest backup that has two records.
const (
	sampleManifest = `{"natsfabric_backup":1,"bucket":"fab_a_b","later":1,"streams":[{"name":"KV_fab_a_b",` +
		`"config":{"name":"KV_fab_a_b","num_replicas":1},"messages":2,"first_seq":3,"last_seq":5,"parts":["p"]}]}`
	samplePart = "3 1 0 57 $KV.fab_a_b.b\n" + `{"key":"b","created":"2000-01-01T00:00:00Z","lease":5000}` + "\n5 2 1 2 k\nhdd\n"
)

func zipOf(t testing.TB, manifest, part string) []byte {
	var file bytes.Buffer
	w := zip.NewWriter(&file)
	for _, entry := range [][2]string{{manifestEntry, manifest}, {"p", part}, {"later", ""}} {
		io.WriteString(natstest.Must(w.CreateHeader(&zip.FileHeader{Name: entry[0]}))(t), entry[1])
	}
	natstest.Check(t, w.Close())
	return file.Bytes()
}

// contentsOf returns the manifest and the records of a file, or "" if Open refuses it.
func contentsOf(t *testing.T, file []byte) string {
	f, err := Open(t.Context(), bytes.NewReader(file), int64(len(file)))
	if errors.Is(err, ErrFile) {
		return ""
	}
	natstest.Check(t, err)
	text := natstest.Must(json.Marshal(f.Streams))(t)
	for _, s := range f.Streams {
		natstest.Check(t, f.readMessages(s, func(m streamcopy.Message) (err error) {
			text, err = appendRecord(text, m)
			return err
		}))
	}
	return string(text)
}

func TestBadFilesAreRefusedInLittleMemory(t *testing.T) {
	if got := contentsOf(t, zipOf(t, sampleManifest, samplePart)); !strings.HasSuffix(got, samplePart) {
		t.Fatalf("the sample has %q, want its records", got)
	}
	for _, edit := range [][2]string{
		{`backup":1`, `backup":2`},
		{`natsfabric_backup`, `other`},
		{`"streams":[`, `"streams":[null,`},
		{`"streams":[`, `"streams":[` + strings.Repeat("{},", maxManifestValues/2)},
		{`"config"`, `"other"`},
		{`"config"`, `"consumers":[{"name":"c"}],"config"`},
		{`"fab_a_b"`, `"fab_a_c"`},
		{`fab_a_b`, `fab_a_>`},
		{`"messages":2`, `"messages":3`},
		{`"first_seq":3`, `"first_seq":2`},
		{`"last_seq":5`, `"last_seq":4`},
		{`"last_seq":5`, `"last_seq":9000000000000000000`},
		{`["p"]`, `["p","p"]`},
		{`["p"]`, `["q"]`},
		{`fab_a_b.b`, `fab_a_b.c`},
		{"5 2 1 2", "3 2 1 2"},
		{"5 2 1 2", "5 2 -1 4"},
		{"5 2 1 2", "5 2 1 1"},
		{"5 2 1 2", "5 2 1 999999999999"},
		{" k\n", " \n"},
		{" k\n", " " + strings.Repeat("k", maxLineBytes) + "\n"},
		{"hdd\n", ""},
	} {
		file := zipOf(t, strings.ReplaceAll(sampleManifest, edit[0], edit[1]), strings.ReplaceAll(samplePart, edit[0], edit[1]))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if contentsOf(t, file) != "" {
			t.Errorf("the edit %.50q is accepted", edit)
		}
		runtime.ReadMemStats(&after)
		if got := after.TotalAlloc - before.TotalAlloc; got > 8<<20 {
			t.Errorf("the edit %.50q takes %d bytes, want at most 8 MiB", edit, got)
		}
	}
}

func TestDamageNeverChangesTheContents(t *testing.T) {
	natstest.Long(t)
	file := zipOf(t, sampleManifest, samplePart)
	want := contentsOf(t, file)
	for i := range file {
		if contentsOf(t, file[:i]) != "" {
			t.Errorf("the first %d bytes are accepted", i)
		}
		damaged := bytes.Clone(file)
		damaged[i] ^= 1
		if got := contentsOf(t, damaged); got != "" && got != want {
			t.Errorf("with byte %d changed, the file has %q, want %q", i, got, want)
		}
	}
}

// Open refuses a file with ErrFile, or each of its streams can be read and written again. The
// entries get valid checksums, which would otherwise stop almost every input.
func FuzzOpen(f *testing.F) {
	f.Add(sampleManifest, samplePart)
	f.Add("", string(zipOf(f, sampleManifest, samplePart)))
	f.Fuzz(func(t *testing.T, manifest, part string) {
		contentsOf(t, zipOf(t, manifest, part))
		contentsOf(t, []byte(part))
	})
}
