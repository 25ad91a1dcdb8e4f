package defaultlog

import (
	"log/slog"
	"strings"
	"testing"
)

func TestWarnings(t *testing.T) {
	logger := Warnings().With("pid", "a").WithGroup("job")
	defer slog.SetDefault(slog.Default())

	for level, want := range map[slog.Level]string{
		slog.LevelDebug: "level=WARN msg=late pid=a job.n=2\nlevel=ERROR msg=failed pid=a job.n=3\n",
		slog.LevelError: "level=ERROR msg=failed pid=a job.n=3\n",
	} {
		var got strings.Builder
		slog.SetDefault(slog.New(slog.NewTextHandler(&got, &slog.HandlerOptions{Level: level, ReplaceAttr: withoutTime})))

		logger.Info("started", "n", 1)
		logger.Warn("late", "n", 2)
		logger.Error("failed", "n", 3)

		if got.String() != want {
			t.Errorf("a default logger of level %v got %q, want %q", level, &got, want)
		}
	}
}

func withoutTime(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.TimeKey {
		return slog.Attr{}
	}
	return a
}
