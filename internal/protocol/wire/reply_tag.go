package wire

import (
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
)

// Version is the version of the wire format.
const Version = "1"

// Nonces and secrets are short on purpose. Each byte of a reply subject is parsed and copied four times,
// which costs 0.25 % of the time for a message of 1 KiB. For the same reason, tags have no version, and
// numbers are in base 62.
const (
	NonceLen  = 6 // 62^6 is 2^35
	SecretLen = 10
)

// A Tag is the end of a reply subject. It holds the kind of the message and the fields that the fabric adds
// to it.
type Tag struct {
	Kind   Kind
	Nonce  string
	Type   string
	ID     uint64
	Secret string // empty unless Kind.HasSecret
	Seq    uint64 // 0 unless Kind.HasSeq
	Wait   uint64 // the sender's timeout in ms, or 0 if unknown; only if Kind.CarriesTimeout
	Steps  string // empty unless KindMulti
}

// ParseTag parses a tag. It accepts exactly what Tag.Append produces.
func ParseTag(s string) (t Tag, ok bool) {
	head, id, ok := strings.Cut(s, ".")
	if !ok || head == "" {
		return Tag{}, false
	}
	t.Kind, t.Type = Kind(head[0]), head[1:]
	if t.Kind.HasNonce() {
		if len(t.Type) < NonceLen {
			return Tag{}, false
		}
		t.Nonce, t.Type = t.Type[:NonceLen], t.Type[NonceLen:]
	}
	if !t.Kind.known() || !isBase62(t.Nonce) || !isBase62(t.Type) || len(t.Type) > maxType {
		return Tag{}, false
	}
	n, rest, more := strings.Cut(id, "-")
	t.ID, ok = ParseID(n)
	if !ok || more != (t.Kind.HasSecret() || t.Kind == KindMulti) {
		return Tag{}, false
	}
	switch {
	case t.Kind == KindMulti:
		t.Steps = rest
		if strings.Trim(rest, Base62+":_") != "" { // EachID reads them
			return Tag{}, false
		}
	case t.Kind.HasSecret():
		t.Secret, rest, more = strings.Cut(rest, "-")
		if len(t.Secret) != SecretLen || !isBase62(t.Secret) {
			return Tag{}, false
		}
		switch {
		case more && t.Kind.HasSeq():
			t.Seq, ok = ParseID(rest)
		case more && t.Kind.CarriesTimeout():
			t.Wait, ok = ParseID(rest)
		case more != t.Kind.HasSeq():
			return Tag{}, false
		}
	}
	return t, ok
}

// Append appends the encoding of t to b.
func (t Tag) Append(b []byte) []byte {
	b = append(b, byte(t.Kind))
	if t.Kind.HasNonce() {
		b = append(b, t.Nonce...)
	}
	b = append(b, t.Type...)
	b = append(b, '.')
	b = AppendID(b, t.ID)
	switch {
	case t.Kind == KindMulti:
		b = append(b, '-')
		b = append(b, t.Steps...)
	case t.Kind.HasSecret():
		b = append(b, '-')
		b = append(b, t.Secret...)
	}
	if t.Kind.HasSeq() {
		b = append(b, '-')
		b = AppendID(b, t.Seq)
	}
	if t.Wait != 0 {
		b = append(b, '-')
		b = AppendID(b, t.Wait)
	}
	return b
}

// CheckType returns an error if a tag cannot hold typ as the type of a message.
func CheckType(typ string) error {
	if len(typ) > maxType {
		return names.NewError("type", typ, "it is longer than "+strconv.Itoa(maxType)+" bytes")
	}
	if !isBase62(typ) {
		return names.NewError("type", typ, "allowed are letters and digits of ASCII")
	}
	return nil
}

// These codes say why a receiver rejected a message. They are sent as the Type of a nack or an error. A
// nack without a Type means that the inbox was full.
const (
	// CodeTooLarge: the receiver will never have memory for the message.
	CodeTooLarge = "TooLarge"
	// CodeUnknown: the receiver does not know the kind of the message. The code begins with fab so that it
	// differs from the codes of programs.
	CodeUnknown = "fabNotUnderstood"
	// CodeInterrupted: the receiver had confirmed the message, and then stopped during its handler.
	CodeInterrupted = "fabInterrupted"
	// CodeStopped: the receiver has stopped reading its inbox. For a message that awaits a reply,
	// the code is the Type of a KindFull, because a sender retries only after that kind.
	CodeStopped = "fabStopped"
)

// maxType bounds the type of a message, in bytes. It is fabric.MaxType.
const maxType = 16
