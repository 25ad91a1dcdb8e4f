package backup

import (
	"archive/zip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/klauspost/compress/flate"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// maxDirectoryBytes limits the zip directory, which is kept in memory. It has room for several
// parts of each of maxStreams streams with the longest names.
const maxDirectoryBytes = 32 << 20

// A File is a backup that has been checked. It is not safe for concurrent use.
type File struct {
	Manifest

	entries    map[string]*zip.File
	records    *recordReader
	summaries  map[*Stream]*summary
	openRecord []byte // the value of the record that opened the bucket
}

// Open reads a whole backup, and checks its checksums, counts and order. The error wraps [ErrFile],
// unless ctx has ended.
func Open(ctx context.Context, r io.ReaderAt, size int64) (*File, error) {
	f, err := openManifest(r, size)
	if err == nil {
		err = f.summarize(ctx)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFile, err)
	}
	return f, nil
}

// openManifest reads the zip directory and the manifest, but no messages.
func openManifest(r io.ReaderAt, size int64) (*File, error) {
	limited := &directoryLimiter{ReaderAt: r, left: maxDirectoryBytes}
	archive, err := zip.NewReader(limited, size)
	if errors.Is(err, zip.ErrFormat) {
		return nil, errors.New("it is not a complete zip file")
	}
	if err != nil {
		return nil, err
	}
	limited.left = math.MaxInt64 // the entries are read as streams, and may have any size
	archive.RegisterDecompressor(zip.Deflate, flate.NewReader)

	f := &File{entries: map[string]*zip.File{}, records: newRecordReader(nil)}
	for _, entry := range archive.File {
		f.entries[entry.Name] = entry
	}

	// The first reading checks the limits and the checksum, so that a bad file takes no memory.
	err = f.readEntry(manifestEntry, func(r io.Reader) error {
		_, err := io.Copy(&manifestMeter{}, r)
		return err
	})
	if err != nil {
		return nil, err
	}
	err = f.readEntry(manifestEntry, func(r io.Reader) error { return json.NewDecoder(r).Decode(&f.Manifest) })
	if f.Format > formatVersion { // its other fields need not decode
		return nil, fmt.Errorf("its format %d needs a newer fabric-node", f.Format)
	}
	if err != nil {
		return nil, fmt.Errorf("its manifest is invalid: %w", err)
	}
	return f, f.validate()
}

// readEntry calls read with an entry, whose checksum is verified at its end.
func (f *File) readEntry(name string, read func(io.Reader) error) error {
	entry := f.entries[name]
	if entry == nil {
		return fmt.Errorf("it has no entry %.300q", name)
	}
	r, err := entry.Open()
	if err != nil {
		return err
	}
	defer r.Close()
	return read(r)
}

// readMessages calls visit with each message of s, which visit must not keep.
func (f *File) readMessages(s *Stream, visit func(streamcopy.Message) error) error {
	var count, previous uint64
	readPart := func(part io.Reader) error {
		f.records.in.Reset(part)
		for {
			m, err := f.records.next()
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}

			inOrder := m.Seq > previous && m.Seq <= s.LastSeq && (count > 0 || m.Seq == s.FirstSeq)
			if !inOrder {
				return fmt.Errorf("message %d is out of order", m.Seq)
			}
			count++
			previous = m.Seq
			if err := visit(m); err != nil {
				return err
			}
		}
	}

	for _, name := range s.Parts {
		if err := f.readEntry(name, readPart); err != nil {
			return err
		}
	}
	if count != s.Messages {
		return fmt.Errorf("it has %d messages instead of %d", count, s.Messages)
	}
	return nil
}

// A directoryLimiter fails once more than left bytes have been read.
type directoryLimiter struct {
	io.ReaderAt
	left int64
}

func (l *directoryLimiter) ReadAt(p []byte, offset int64) (int, error) {
	l.left -= int64(len(p))
	if l.left < 0 {
		return 0, fmt.Errorf("its zip directory has more than %d MiB", maxDirectoryBytes>>20)
	}
	return l.ReaderAt.ReadAt(p, offset)
}
