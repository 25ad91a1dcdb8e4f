package consumer

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
)

const headerVariablePrefix = "FABRIC_MESSAGE_HEADER_"

var notInVariableName = regexp.MustCompile(`[^A-Za-z0-9]`)

// headerVariables returns the environment variables that pass a message's headers to a command. If a header has
// several values, or several headers map to one variable, the variable has one value per line.
func headerVariables(header nats.Header) []string {
	var lines []string
	values := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(header)) {
		variable := headerVariablePrefix + strings.ToUpper(notInVariableName.ReplaceAllString(name, "_"))
		for _, value := range header[name] {
			lines = append(lines, name+": "+value)
			values[variable] = append(values[variable], value)
		}
	}
	env := []string{"FABRIC_MESSAGE_HEADERS=" + strings.Join(lines, "\n")}
	for _, variable := range slices.Sorted(maps.Keys(values)) {
		env = append(env, variable+"="+strings.Join(values[variable], "\n"))
	}
	for i := range env {
		env[i] = strings.ReplaceAll(env[i], "\x00", "") // exec rejects NUL
	}
	return env
}
