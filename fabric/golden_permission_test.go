package fabric_test

import (
	"encoding/json"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestGoldenPermissions checks that releases agree on what each role is allowed. Operators have these lists in the
// configurations of their servers: a later level may add subjects, and takes none away.
func TestGoldenPermissions(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/permission.txt")
	cfg := fabric.Config{Cluster: "c1", Env: "test", PID: "a"}
	leaf := cfg
	leaf.Domain = "hub"
	for _, row := range []struct {
		name  string
		cfg   fabric.Config
		scope fabric.Scope
	}{
		{"observer", cfg, fabric.Scope{Role: fabric.RoleObserver}},
		{"member", cfg, fabric.Scope{Role: fabric.RoleMember}},
		{"member-in-a-domain", leaf, fabric.Scope{Role: fabric.RoleMember}},
		{"candidate", cfg, fabric.Scope{Role: fabric.RoleCandidate}},
		{"admin", cfg, fabric.Scope{Role: fabric.RoleAdmin}},
		{"narrowed", cfg, fabric.Scope{
			Role: fabric.RoleCandidate, Groups: []string{"g1"}, Elections: []string{"boss"}, Topics: []string{"news"}, Services: []string{"mail"}, Micro: true,
		}},
	} {
		p := natstest.Must(row.cfg.Permissions(row.scope))(t)
		data, err := json.Marshal(map[string]any{
			"messages": map[string]any{"publish": set(p.Messages.Publish), "subscribe": set(p.Messages.Subscribe)},
			"control":  map[string]any{"publish": set(p.Control.Publish), "subscribe": set(p.Control.Subscribe)},
			"feed":     p.Feed, "fetch": p.Fetch,
		})
		natstest.Check(t, err)
		g.JSON(row.name, data)
	}
}

// set makes fields of a list's texts: of a JSON object, a later level may have more.
func set(list []string) map[string]bool {
	m := map[string]bool{}
	for _, s := range list {
		m[s] = true
	}
	return m
}
