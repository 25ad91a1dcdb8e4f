package fabric

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/natsfabric/natsfabric/internal/intake"
	"github.com/natsfabric/natsfabric/internal/publish"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// An OutStream is the writing end of a byte stream to another process. Only Acknowledged is safe for
// concurrent use.
type OutStream struct {
	ctx   context.Context // the stream is aborted when it ends
	stop  func() bool     // cancels that abort
	out   *publish.Publisher
	l     *publish.Link
	crc   uint32
	ended bool
	err   error // why nothing more can be written
}

// An InStream is the reading end of a byte stream from another process. Read and Close may be called
// concurrently; otherwise it is not safe for concurrent use.
type InStream struct {
	// From is the process that writes.
	From PID
	// Name is the name that the writer gave the stream.
	Name string
	// Size is the number of bytes that the writer announced, or -1 if it announced none.
	Size int64

	links *linkManager
	in    *intake.Stream
}

// OpenStream opens a stream of bytes to the process named to, which gets the stream from
// [Node.AcceptStream]. The name may be any text of at most 256 bytes. size is the number of bytes to
// come, -1 if that is not known. The caller must call Close.
//
// The bytes arrive as with [Reliable]: once, in order, and protected by checksums. The stream survives a
// reconnect if the reader's node hears from the writer again within 30 s. At most some MiB are under way:
// Write waits while the reader is behind.
//
// The stream ends with ctx: if it is not closed by then, it is aborted. OpenStream does not wait for the
// receiver. If there is no receiver, a later Write or Close returns the error.
func (n *Node) OpenStream(ctx context.Context, to PID, name string, size int64) (*OutStream, error) {
	tp := n.transport
	if err := tp.draining.beginCall(ctx); err != nil { // a drain that begins now waits for the stream
		return nil, fmt.Errorf("stream to %s: %w", to, err)
	}
	defer tp.draining.endCall()
	_, err := tp.out.To(string(to))
	switch {
	case err != nil:
	case to == Everyone:
		err = &NameError{Field: "pid", Name: string(to), Reason: "a stream goes to one process"}
	case len(name) > wire.MaxStreamName:
		err = &NameError{Field: "stream", Name: name[:16] + "...", Reason: fmt.Sprintf("it is longer than %d bytes", wire.MaxStreamName)}
	case size < -1:
		err = &ConfigError{"size", fmt.Sprintf("%d is negative", size)}
	}
	if err != nil {
		return nil, fmt.Errorf("stream to %s: %w", to, err)
	}
	if tp.cfg.peers.hasNoInbox(to) {
		return nil, fmt.Errorf("stream to %s: %w", to, ErrUnreachable)
	}
	l := tp.out.NewStream(string(to), append(binary.AppendUvarint(nil, uint64(size+1)), name...))
	return &OutStream{ctx: ctx, stop: context.AfterFunc(ctx, l.Abandon), out: tp.out, l: l}, nil
}

// AcceptStream waits for the next stream that another process opens to this one. The caller must call
// Close or Abort, because the writer's Close waits for that. At most 64 streams wait to be accepted;
// further ones are refused.
func (n *Node) AcceptStream(ctx context.Context) (*InStream, error) {
	tp := n.transport
	if tp.inbound.off {
		return nil, fmt.Errorf("accept a stream: %w", ErrPassive)
	}
	select {
	case s := <-tp.links.intake.Streams():
		return &InStream{From: PID(s.Link.From), Name: s.Name, Size: s.Size, links: &tp.links, in: s}, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-tp.scope.Done:
		return nil, ErrClosed
	}
}

// Write sends p, and returns when all of it is in flight. The caller may then reuse p.
func (s *OutStream) Write(p []byte) (n int, err error) {
	if s.ended {
		return 0, fmt.Errorf("stream to %s: %w", s.l.To(), io.ErrClosedPipe)
	}
	for size := s.out.PartSize(); len(p) > 0; {
		part := p[:min(size, len(p))]
		it := wire.Item{Kind: wire.KindPart, More: true, HasCRC: true, CRC: crc32.Update(s.crc, wire.Castagnoli, part), Data: part}
		if err := s.add(&it); err != nil {
			return n, fmt.Errorf("stream to %s: %w", s.l.To(), err)
		}
		s.crc = it.CRC
		p = p[len(part):]
		n += len(part)
	}
	return n, nil
}

// add sends the next item. After one has failed, it sends no more, because the reader would mistake the
// stream with the gap for a complete one.
func (s *OutStream) add(it *wire.Item) error {
	if s.err == nil && s.ctx.Err() != nil {
		s.err = context.Cause(s.ctx)
	}
	if s.err == nil {
		s.err = s.l.Write(s.ctx, it)
	}
	return s.err
}

// Close ends the stream. It returns nil when the reader has read all of it and closed it. If the reader
// closed the stream early or aborted it, Close returns [ErrStreamAborted]. After any other error, it is not
// known how much was read.
//
// If a Write has failed or the stream's context has ended, Close aborts the stream and returns the cause.
func (s *OutStream) Close() error {
	return s.end(&wire.Item{Kind: wire.KindPart, HasCRC: true, CRC: s.crc})
}

// Abort ends the stream as incomplete. The reader first gets the bytes that its node has accepted, and then
// [ErrStreamAborted], or [ErrStreamStalled] if its node cannot be reached. Abort waits until the reader's
// node has acknowledged the abort, unless the stream's context has ended.
func (s *OutStream) Abort() error { return s.end(&wire.Item{Kind: wire.KindPart}) }

func (s *OutStream) end(last *wire.Item) error {
	if s.ended {
		return nil
	}
	s.ended = true
	s.stop()
	err := s.add(last)
	if err != nil {
		s.l.Abandon()
		return fmt.Errorf("stream to %s: %w", s.l.To(), err)
	}
	defer s.l.Remove()
	if err = s.l.AwaitAcked(s.ctx); err == nil {
		err = s.l.Err()
	}
	if err != nil {
		return fmt.Errorf("stream to %s: %w", s.l.To(), err)
	}
	return nil
}

// Acknowledged returns the number of bytes that the reader's node has acknowledged. That node may have
// accepted more by now.
func (s *OutStream) Acknowledged() int64 { return s.l.Acknowledged() }

// Read returns bytes that have come, and waits if there are none. It returns [io.EOF] only after
// everything that was written has been read. Every other error means that some bytes may be missing:
// [ErrStreamAborted], [ErrStreamStalled] if this node has not heard from the writer for 30 s, or
// [ErrClosed].
func (s *InStream) Read(p []byte) (int, error) { return s.in.Read(p, s.links.scope.Done) }

// Close ends the stream for its reader. If the reader has read the stream to its end, or as many bytes as
// Size says, the writer's Close returns nil. Otherwise the writer gets [ErrStreamAborted].
func (s *InStream) Close() error { s.close(false); return nil }

// Abort is Close for a reader that could not use what it has read. The writer gets [ErrStreamAborted]
// even if everything was read.
func (s *InStream) Abort() error { s.close(true); return nil }

func (s *InStream) close(abort bool) {
	if s.in.Finish(abort) {
		s.links.sendAck(s.in.Link) // immediately, and even if the link has timed out
	}
}
