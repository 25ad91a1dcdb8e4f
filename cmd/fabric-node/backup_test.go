package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/admin"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// onShop runs a command line for the fabric shop, with further arguments that may contain spaces.
func onShop(t *testing.T, want int, url, line string, more ...string) outcome {
	t.Helper()
	return expect(t, want, slices.Concat(strings.Fields(line), more, []string{"-k", "shop", "-s", url})...)
}

func TestBackupAndRestore(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	old, fresh := natstest.Start(t).URL(), natstest.Start(t).URL()
	file := filepath.Join(t.TempDir(), "shop.zip")
	onShop(t, exit.NotFound, old, "fabric backup", file)

	node := joinShop(t, old, "web", withMailbox)
	natstest.Check(t, node.SendMsg(t.Context(), &fabric.Message{To: "away", Mode: fabric.Durable}))
	natstest.CreateStream(t, jetStreamAt(t, old), jetstream.StreamConfig{Name: "AUDIT"})
	onShop(t, exit.Failed, old, "fabric backup -q", file).stderr("other streams: AUDIT", "--omit")
	expect(t, exit.OK, "fabric", "restore", "--check", file).stdout("fab_shop_production_mail")
	onShop(t, exit.OK, old, "fabric backup --omit *", file).stdout("fab_shop_production_mail")
	onShop(t, exit.NotFound, old, "fabric backup --stream TYPO", file)
	onShop(t, exit.Failed, old, "fabric restore", file).nowhere("delete")
	expect(t, exit.Usage, "fabric", "restore", "-k", "other", "-s", fresh, file).stderr("shop/production")

	piped := onShop(t, exit.OK, old, "fabric backup - -q -o json --stream AUDIT")
	natstest.Check(t, os.WriteFile(file, []byte(piped.out), 0o600))
	var report admin.BackupObject
	natstest.Check(t, json.Unmarshal([]byte(expect(t, exit.OK, "fabric", "restore", "--check", "-o", "json", file).out), &report))
	if want := (admin.BackupStream{Name: "fab_shop_production_mail", Messages: 1}); !slices.Contains(report.Streams, want) {
		t.Errorf("the report is %+v, want %+v in it", report, want)
	}

	// Another stream has the subject of AUDIT, so the restore fails halfway.
	js := jetStreamAt(t, fresh)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "OTHER", Subjects: []string{"AUDIT"}})
	onShop(t, exit.Failed, fresh, "fabric restore", file).stderr("run the command again")
	for _, command := range []string{"status", "doctor"} {
		_, out, _ := runCLI(t, command, "-k", "shop", "-s", fresh)
		outcome{t: t, args: []string{command}, out: out}.stdout("restore of a backup").nowhere("kv del")
	}
	onShop(t, exit.OK, fresh, "fabric delete --yes")

	natstest.DeleteStream(t, js, "OTHER")
	restored := onShop(t, exit.OK, fresh, "fabric restore -q", file)
	if got := piped.errs + restored.errs; got != "" {
		t.Errorf("stderr with -q has %q, want nothing", got)
	}
	onShop(t, exit.OK, fresh, "mail list").stdout("away")
}

func TestBackupNeedsTheDocumentedPermissions(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	page := string(natstest.Must(os.ReadFile("../../docs/reference/backups.md"))(t))
	subjects := []string{"$JS.API.INFO"}
	for _, m := range regexp.MustCompile(`(?m)^(\$JS\.API\.\S+)\.STREAM(\.\*)?$`).FindAllStringSubmatch(page, -1) {
		subjects = append(subjects, m[1]+".*"+m[2])
	}
	user := func(name string, allowed []string) string {
		return fmt.Sprintf("{user: %s, password: p, permissions: {publish: %s}}", name, must(json.Marshal(allowed)))
	}
	addr := serverWith(t, "authorization {users: [{user: ops, password: p}, "+user("backup", subjects)+", "+user("less", subjects[:4])+"]}")
	joinShop(t, "nats://ops:p@"+addr, "web", withMailbox)

	file := filepath.Join(t.TempDir(), "shop.zip")
	onShop(t, exit.Connect, "nats://less:p@"+addr, "fabric backup", file).stderr("$JS.API.CONSUMER.CREATE")
	onShop(t, exit.Failed, "nats://backup:p@"+addr, "fabric backup", file).stderr("cannot be listed", "--omit '*'")
	onShop(t, exit.OK, "nats://backup:p@"+addr, "fabric backup --omit *", file)
	onShop(t, exit.Connect, "nats://backup:p@"+addr, "fabric restore", file).stderr("unrestricted user")
}

// nats.go would use the URL's login for both connections, and so reach the wrong account.
func TestBackupRefusesAControlUserBesideALoginInTheURL(t *testing.T) {
	t.Setenv("FABRIC_CONTROL_USER", "ops.ctl")
	t.Setenv("FABRIC_CONTROL_PASSWORD", "p")
	url := strings.Replace(natstest.Start(t).URL(), "//", "//ops:p@", 1)
	expect(t, exit.Usage, "fabric", "backup", "-k", "t", "-s", url, "-")
	expect(t, exit.Usage, "fabric", "restore", "-k", "t", "-s", url, "../../tests/testdata/backup-00fea13.zip").nowhere("has not finished")
}

func TestMigrateWarnsOfSources(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	old := natstest.Start(t)
	js := natstest.JetStream(t, old.Connect())
	natstest.Check(t, joinShop(t, old.URL(), "web").Leave(t.Context()))
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS"})
	natstest.Must(js.Publish(t.Context(), "ORDERS", nil))(t)
	for _, name := range []string{"WHOLE", "PURGED"} {
		stream := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: name, Sources: []*jetstream.StreamSource{{Name: "ORDERS"}}})
		natstest.Eventually(t, "the source's message", func() bool { return natstest.Must(stream.Info(t.Context()))(t).State.Msgs == 1 })
	}
	natstest.Check(t, natstest.Stream(t, js, "PURGED").Purge(t.Context()))
	old.Stop()

	o := expect(t, exit.OK, "server", "migrate", "--from", old.StoreDir(), "--replicas", "1", "-s", natstest.Start(t).URL())
	o.stderr("stream PURGED has sources").nowhere("WHOLE has sources")
	o.nowhere("history has sources")
}
