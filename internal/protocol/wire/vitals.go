package wire

import "encoding/binary"

// Vitals are the statistics that a node sends in reply to a [KindVitals] request. Waiting, Limit, Bytes and
// LimitBytes describe its inbox. Lease and Left are in milliseconds.
type Vitals struct {
	Waiting, Limit, Bytes, LimitBytes                         uint64
	Sent, Received, Rejected, Dropped, Expired, Undeliverable uint64
	Links                                                     uint64
	Lease, Left                                               uint64
	Version                                                   string
	// Trouble is a kv.Trouble that says why the node's lease renewals fail. It is encoded after the
	// version, unless it is 0 and no flags follow.
	Trouble uint8
	// Unread says that Reliable messages wait in an inbox that nothing reads.
	Unread bool
	// MailBlocked says that the mailbox has long stood still at its in-flight limit. MailFetched is
	// then the number of its records that the program has got.
	MailBlocked bool
	MailFetched uint64
}

// The bits of the byte of flags, which is omitted if it is 0.
const (
	vitalsUnread      = 1
	vitalsMailBlocked = 2 // MailFetched follows, as a uvarint
)

func (v *Vitals) numbers() [13]*uint64 {
	return [...]*uint64{
		&v.Waiting, &v.Limit, &v.Bytes, &v.LimitBytes, &v.Sent, &v.Received, &v.Rejected, &v.Dropped, &v.Expired, &v.Undeliverable,
		&v.Links, &v.Lease, &v.Left,
	}
}

// Append appends v: its numbers as uvarints, then the length of the version, the version, the
// trouble and the flags.
func (v Vitals) Append(b []byte) []byte {
	for _, n := range v.numbers() {
		b = binary.AppendUvarint(b, *n)
	}
	b = append(binary.AppendUvarint(b, uint64(len(v.Version))), v.Version...)

	var flags byte
	if v.Unread {
		flags |= vitalsUnread
	}
	if v.MailBlocked {
		flags |= vitalsMailBlocked
	}
	switch {
	case flags != 0:
		b = append(b, v.Trouble, flags)
	case v.Trouble != 0:
		b = append(b, v.Trouble)
	}
	if v.MailBlocked {
		b = binary.AppendUvarint(b, v.MailFetched)
	}
	return b
}

// ParseVitals parses what Append has written. It ignores trailing bytes, which a later level may add.
func ParseVitals(data []byte) (v Vitals, ok bool) {
	for _, n := range v.numbers() {
		value, size := binary.Uvarint(data)
		if size <= 0 {
			return Vitals{}, false
		}
		*n, data = value, data[size:]
	}
	length, size := binary.Uvarint(data)
	if size <= 0 || length > uint64(len(data)-size) {
		return Vitals{}, false
	}
	v.Version = string(data[size : size+int(length)])

	rest := data[size+int(length):]
	if len(rest) > 0 {
		v.Trouble = rest[0]
	}
	v.Unread = len(rest) > 1 && rest[1]&vitalsUnread != 0
	if len(rest) > 1 && rest[1]&vitalsMailBlocked != 0 {
		v.MailFetched, size = binary.Uvarint(rest[2:])
		v.MailBlocked = size > 0
	}
	return v, true
}
