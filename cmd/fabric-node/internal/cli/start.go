package cli

import (
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
)

// ParseStart parses where a consumer group starts. A time without an offset is in this machine's
// zone. An error is a usage error, and begins with setting, which names the flag or the field.
func ParseStart(setting, text string) (consume.Start, error) {
	parsed, isTime := ParseTime(text)
	if !isTime || parsed.IsTimeOfDay() {
		start, err := consume.ParseStart(text) // start, new or a sequence
		if e, ok := errors.AsType[*consume.ConfigError](err); ok {
			return start, exit.Usagef("%s: %s", setting, e.Reason)
		}
		return start, err
	}

	at, err := parsed.Resolve(time.Now(), time.Local)
	if err != nil {
		return consume.Start{}, exit.Usagef("%s %q: %v", setting, text, err)
	}
	return consume.Start{At: at}, nil
}
