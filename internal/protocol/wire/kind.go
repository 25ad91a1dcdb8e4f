package wire

// A Kind is the first letter of a tag. It says what a message is.
type Kind byte

const (
	KindSend      Kind = 's'
	KindRequest   Kind = 'q'
	KindAccept    Kind = 'c' // acknowledged when the receiver's inbox has accepted it
	KindHandle    Kind = 'h' // acknowledged when the receiver has handled it
	KindBroadcast Kind = 'b' // also a message to a topic
	KindSignal    Kind = 'y' // a signal of the fabric itself
	KindMulti     Kind = 'm' // a frame of one-way messages: sends or broadcasts
	KindFrame     Kind = 'g' // a frame of messages that await replies, of replies, or of durable messages
	KindMail      Kind = 'd' // a durable message

	KindReply Kind = 'a'
	KindAck   Kind = 'k'
	KindError Kind = 'e' // the handler's error
	KindFull  Kind = 'i' // inbox full, for a message that awaits a reply or an acknowledgement
	KindNack  Kind = 'n' // inbox full, for a one-way message

	KindLinked Kind = 'r' // one message on a link
	KindLink   Kind = 'l' // a frame of messages, or parts, on a link
	KindPart   Kind = '+' // a part of a message on a link: in a frame, or by itself
	KindProbe  Kind = 'p' // requests a KindState from a link's receiver
	KindState  Kind = 'w' // the acknowledgement of a link's receiver
	KindNoLink Kind = 'x' // the receiver has no such link

	KindFlush Kind = 'f' // a marker that a node sends to itself

	KindVitals Kind = '0' // a request for the Vitals of all members, or the reply
)

// HasSecret reports whether a tag of kind k ends with a secret.
func (k Kind) HasSecret() bool {
	switch k {
	case KindRequest, KindAccept, KindHandle, KindReply, KindAck, KindError, KindFull, KindFlush,
		KindFrame, KindLinked, KindLink, KindPart, KindProbe, KindState, KindNoLink, KindMail, KindVitals:
		return true
	}
	return false
}

// AwaitsReply reports whether the sender of a message of kind k waits for a reply or an acknowledgement.
func (k Kind) AwaitsReply() bool { return k == KindRequest || k == KindAccept || k == KindHandle }

// CarriesTimeout reports whether a message of kind k may state its sender's timeout.
func (k Kind) CarriesTimeout() bool { return k == KindRequest || k == KindHandle }

// FitsClass reports whether a message of kind k may be published in a class. Do not call it for class r.
func (k Kind) FitsClass(class string) bool {
	switch class {
	case ClassPeer:
		return k == KindSend || k.AwaitsReply() || k == KindMulti || k == KindFrame || k == KindLinked || k == KindLink || k == KindPart || k == KindProbe
	case ClassCast:
		return k == KindVitals || k == KindBroadcast || k == KindRequest || k == KindMulti
	case ClassTopic:
		return k == KindBroadcast || k == KindRequest
	case ClassQueue:
		return k == KindRequest
	case ClassSignal:
		return k == KindSignal
	}
	return false
}

// known reports whether this build knows kind k.
func (k Kind) known() bool { return k.IsOneWay() || k == KindNack || k.HasSecret() }

// IsOneWay reports whether a message of kind k gets no reply. Its sender learns only of failures: from the
// server's 503 at its return address, or from a KindNack.
func (k Kind) IsOneWay() bool {
	return k == KindSend || k == KindBroadcast || k == KindMulti || k == KindSignal
}

// IsOnLink reports whether the sender of a link publishes messages of kind k.
func (k Kind) IsOnLink() bool {
	return k == KindLinked || k == KindLink || k == KindPart || k == KindProbe
}

// HasNonce reports whether a tag of kind k contains the nonce. For other kinds, the nonce is a subject
// token before the tag.
func (k Kind) HasNonce() bool { return !k.IsOneWay() && k != KindFlush }

// HasSeq reports whether a number follows the secret in a tag of kind k.
func (k Kind) HasSeq() bool { return k == KindLinked || k == KindPart || k == KindProbe }

// IsReply reports whether a message of kind k completes the call that waits for it.
func (k Kind) IsReply() bool {
	return k == KindReply || k == KindError || k == KindAck || k == KindFull
}
