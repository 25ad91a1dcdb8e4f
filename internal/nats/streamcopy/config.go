package streamcopy

import (
	"bytes"
	"encoding/json"
	"maps"
	"strconv"

	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

// A Config has the settings of a stream or a consumer by their JSON names, including those that
// this release does not know. Numbers are of type [json.Number].
type Config map[string]any

// UnmarshalJSON keeps numbers as text, because a float64 would round a limit or a sequence.
func (c *Config) UnmarshalJSON(data []byte) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return decoder.Decode((*map[string]any)(c))
}

// Int returns a numeric setting, or 0 if there is none.
func (c Config) Int(name string) int64 {
	number, _ := c[name].(json.Number)
	n, _ := number.Int64()
	return n
}

// SetInt changes a numeric setting.
func (c Config) SetInt(name string, n int64) { c[name] = json.Number(strconv.FormatInt(n, 10)) }

// Text returns a setting that is a string, or "" if there is none.
func (c Config) Text(name string) string {
	text, _ := c[name].(string)
	return text
}

// IsQueue reports whether the stream removes the messages that its consumers have acknowledged, as
// a work queue and an interest stream do.
func (c Config) IsQueue() bool { return c.Text("retention") != "limits" }

// HasSources reports whether the stream copies messages from sources. A mirror does not count.
func (c Config) HasSources() bool { return c["sources"] != nil }

// Origins returns the streams of the same account that the stream mirrors or has as sources, and
// reports whether it also copies from another account or domain.
func (c Config) Origins() (names []string, external bool) {
	origins, _ := c["sources"].([]any)
	if mirror := c["mirror"]; mirror != nil {
		origins = []any{mirror} // a mirror cannot have sources
	}
	for _, origin := range origins {
		settings, _ := origin.(map[string]any)
		if settings["external"] != nil {
			external = true
		} else {
			names = append(names, Config(settings).Text("name"))
		}
	}
	return names, external
}

// RemoveHold gives a stream that is on hold its former size limit, for a copy on another disk.
func (c Config) RemoveHold() {
	if limit, held := streamhold.Parse(c.metadata(streamhold.Key)); held {
		c.setMetadata(streamhold.Key, "")
		c.SetInt("max_bytes", limit)
	}
}

func (c Config) metadata(key string) string {
	metadata, _ := c["metadata"].(map[string]any)
	return Config(metadata).Text(key)
}

// setMetadata removes the key if value is empty. It replaces the inner map, which clones of c
// share.
func (c Config) setMetadata(key, value string) {
	old, _ := c["metadata"].(map[string]any)
	metadata := map[string]any{}
	maps.Copy(metadata, old)
	if value == "" {
		delete(metadata, key)
	} else {
		metadata[key] = value
	}
	c["metadata"] = metadata
}
