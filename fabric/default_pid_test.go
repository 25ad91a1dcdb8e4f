package fabric

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/names"
)

func TestDefaultPIDNamesTheHost(t *testing.T) {
	for host, want := range map[string]string{
		"ams-2": "ams-2-", "db1.example.com": "db1-", strings.Repeat("x", 63): strings.Repeat("x", 24) + "-",
		"": "node-", ".local": "node-", "Zoë's laptop": "node-", "a*>": "node-",
	} {
		pid := generatePID(host)
		if !strings.HasPrefix(string(pid), want) || len(pid) != len(want)+pidRandomLen || names.CheckPID(string(pid)) != nil || pid == generatePID(host) {
			t.Errorf("on host %q, the PID is %q; want a valid one that begins with %q and differs each time", host, pid, want)
		}
	}
}
