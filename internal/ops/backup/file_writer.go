package backup

import (
	"archive/zip"
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/klauspost/compress/flate"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// fileBufferBytes is the size of the writes to a file.
const fileBufferBytes = 256 << 10

// A fileWriter writes a backup without seeking. A zip entry cannot be continued, so a stream gets
// a new part whenever another stream was written in between.
type fileWriter struct {
	out     *bufio.Writer
	archive *zip.Writer
	current *Stream   // the owner of part
	part    io.Writer // the open entry
	record  []byte    // reused for each message
}

func newFileWriter(w io.Writer) *fileWriter {
	out := bufio.NewWriterSize(w, fileBufferBytes)
	archive := zip.NewWriter(out)
	// The standard library's default would take most of the backup's processor time.
	archive.RegisterCompressor(zip.Deflate, func(w io.Writer) (io.WriteCloser, error) { return flate.NewWriter(w, flate.BestSpeed) })
	return &fileWriter{out: out, archive: archive}
}

// add writes the next message of s, and updates s.
func (w *fileWriter) add(s *Stream, m streamcopy.Message) (err error) {
	if w.current != s {
		name := fmt.Sprintf("streams/%s/%d", s.Name, len(s.Parts))
		w.part, err = w.createEntry(name)
		if err != nil {
			return err
		}
		w.current = s
		s.Parts = append(s.Parts, name)
	}

	w.record, err = appendRecord(w.record[:0], m)
	if err != nil {
		return err
	}
	if s.Messages == 0 {
		s.FirstSeq = m.Seq
		s.FirstTime = m.Time.UTC()
	}
	s.Messages++
	s.LastSeq = m.Seq
	s.LastTime = m.Time.UTC()
	_, err = w.part.Write(w.record)
	return err
}

// finish writes the manifest and the zip directory. Without them, no reader accepts the file.
func (w *fileWriter) finish(m *Manifest) error {
	if err := m.validate(); err != nil {
		return fmt.Errorf("the backup could not be restored: %w", err)
	}
	entry, err := w.createEntry(manifestEntry)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(io.MultiWriter(&manifestMeter{}, entry)).Encode(m); err != nil {
		return err
	}
	if err := w.archive.Close(); err != nil {
		return err
	}
	return w.out.Flush()
}

func (w *fileWriter) createEntry(name string) (io.Writer, error) {
	header := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Now()}
	header.SetMode(fileMode)
	return w.archive.CreateHeader(header)
}
