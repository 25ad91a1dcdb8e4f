package wire

import (
	"strings"

	"github.com/natsfabric/natsfabric/internal/names"
)

const (
	// aliasSeparator is in no legal name. An alias stays one subject token, so the permission for
	// all services covers it.
	aliasSeparator = "~"
	// TypeAliasPing is the type of a request that tests whether a replica subscribes to an alias.
	// The replica acknowledges it without calling its handler.
	TypeAliasPing = "fabAliasPing"
)

// ServiceAlias returns a second name for a service. version consists of letters and digits.
func ServiceAlias(service, version string) string { return service + aliasSeparator + version }

// TrimAlias returns the service that name stands for, whether name is an alias or not.
func TrimAlias(name string) string {
	service, _, _ := strings.Cut(name, aliasSeparator)
	return service
}

// ReadService decodes a subject token that names a service or an alias of one.
func ReadService(token string) (name string, ok bool) {
	token, version, isAlias := strings.Cut(token, aliasSeparator)
	name, ok = names.ReadName(token)
	if !isAlias {
		return name, ok
	}
	return ServiceAlias(name, version), ok && version != "" && isBase62(version)
}

// IsAlias reports whether subject, which may have wildcards, belongs to the alias of a service.
func (s Subjects) IsAlias(subject string) bool {
	return strings.HasPrefix(subject, s.servicePrefix) && strings.Contains(subject, aliasSeparator)
}
