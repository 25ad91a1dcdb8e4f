package inside

import "context"

type replyHeaderKey struct{}

// WithReplyHeader returns a context with which fabric.Message.ReplyMsg also sends the reply's
// Header. That is not the default, because ReplyMsg promises to ignore the field, so programs may
// pass it a copy of the request or of another message, whose header must not be sent.
func WithReplyHeader(ctx context.Context) context.Context {
	return context.WithValue(ctx, replyHeaderKey{}, true)
}

// SendsReplyHeader reports whether ctx comes from [WithReplyHeader].
func SendsReplyHeader(ctx context.Context) bool { return ctx.Value(replyHeaderKey{}) != nil }
