// Package defaultlog has the logger of a component whose user has set none.
package defaultlog

import (
	"context"
	"log/slog"
)

// Warnings returns a logger that passes warnings and errors to [slog.Default], and discards the
// rest. It looks that logger up for each record, because a program may set its own only later.
func Warnings() *slog.Logger { return slog.New(warningHandler{}) }

type warningHandler struct {
	// derive adds the attributes and groups to the default handler. It is nil if there are none.
	derive func() slog.Handler
}

func (h warningHandler) handler() slog.Handler {
	if h.derive == nil {
		return slog.Default().Handler()
	}
	return h.derive()
}

func (h warningHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && slog.Default().Enabled(ctx, level)
}

func (h warningHandler) Handle(ctx context.Context, r slog.Record) error {
	return h.handler().Handle(ctx, r)
}

func (h warningHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warningHandler{derive: func() slog.Handler { return h.handler().WithAttrs(attrs) }}
}

func (h warningHandler) WithGroup(name string) slog.Handler {
	return warningHandler{derive: func() slog.Handler { return h.handler().WithGroup(name) }}
}
