package events

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A MemberObject is the JSON form of a member.
type MemberObject struct {
	PID         fabric.PID        `json:"pid"`
	Incarnation uint64            `json:"incarnation"`
	Host        string            `json:"host"`
	State       string            `json:"state"`
	Since       time.Time         `json:"since"`
	Meta        map[string]string `json:"meta"`
	Level       int               `json:"level"` // the highest protocol level that the member supports
	Version     string            `json:"version,omitempty"`
}

func NewMemberObject(m fabric.Member) MemberObject {
	meta := m.Meta
	if meta == nil {
		meta = map[string]string{}
	}
	return MemberObject{m.PID, m.Incarnation, m.Host, "up", m.Since.UTC(), meta, m.Level, ""}
}

// MetaText formats metadata as sorted key=value pairs.
func MetaText(meta map[string]string) string {
	var pairs []string
	for _, k := range slices.Sorted(maps.Keys(meta)) {
		pairs = append(pairs, k+"="+meta[k])
	}
	return strings.Join(pairs, " ")
}
