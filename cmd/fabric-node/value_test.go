package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/values"
)

// valueCommand returns a function that builds the command lines of value for a server.
func valueCommand(url string) func(args ...string) []string {
	return func(args ...string) []string { return append([]string{"value", "-s", url, "-k", "shop"}, args...) }
}

func TestValueVerbs(t *testing.T) {
	t.Parallel()
	url := natsServer(t, &server.Options{JetStream: true})
	value := valueCommand(url)
	expect(t, exit.NotFound, value("delete", "flags", "checkout")...)
	if got := streamNames(t, url); got != "" {
		t.Errorf("a deletion has created the streams %s, want none", got)
	}

	var stored struct{ Revision uint64 }
	natstest.Check(t, json.Unmarshal([]byte(expect(t, exit.OK, value("set", "flags", "checkout", "on", "-o", "json")...).out), &stored))
	if got := expect(t, exit.OK, value("get", "flags", "checkout")...).out; got != "on" {
		t.Errorf("get prints %q, want on", got)
	}
	expect(t, exit.NotFound, value("get", "flags", "other")...).stderr("value list")

	watched, stop := follow(t, value("watch", "flags", "-o", "ndjson")...)
	defer stop()
	until(t, fmt.Sprintf(`{"key":"checkout","value":"on","revision":%d}`, stored.Revision), watched.String)

	var out output
	if code := run(t.Context(), value("set", "flags", "binary", "-"), strings.NewReader("\xff\n"), &out, &out); code != exit.OK {
		t.Errorf("set from stdin: exit code %d, want 0: %s", code, &out)
	}
	until(t, regexp.QuoteMeta(`"value_base64":"/wo="`), watched.String)
	expect(t, exit.OK, value("list", "flags", "ch")...).stdout(`"on"`).nowhere("binary")
	expect(t, exit.OK, value("list", "-o", "ndjson")...).stdout(`{"sets":[{"name":"flags","keys":2,"bytes":4}]}`)
	expect(t, exit.OK, append([]string{"__complete"}, value("get", "")...)...).stdout("flags\n")
	expect(t, exit.OK, append([]string{"__complete"}, value("get", "flags", "c")...)...).stdout("checkout\n")

	expect(t, exit.Failed, value("set", "flags", "checkout", "off", "--if-revision", "0")...)
	expect(t, exit.Failed, value("delete", "flags", "checkout", "--if-revision", "1")...)
	expect(t, exit.OK, value("delete", "flags", "checkout", "--if-revision", fmt.Sprint(stored.Revision), "--fence", "8")...)
	until(t, `{"key":"checkout","deleted":true}`, watched.String)
	expect(t, exit.Failed, value("set", "flags", "checkout", "late", "--fence", "7")...).stderr("fenced")

	for _, args := range [][]string{
		{"get", "a.b", "k"}, {"get", "flags", "a\n"}, {"list", "--watch"}, {"watch", "flags", "a*"}, {"set", "flags", "k", strings.Repeat("x", values.MaxSize+1)},
	} {
		expect(t, exit.Usage, value(args...)...)
	}
}

// setFrom runs "value set flags KEY -" with stdin, and returns the exit code.
func setFrom(t *testing.T, url, key string, stdin io.Reader, flags ...string) int {
	var out output
	return run(t.Context(), append(valueCommand(url)("set", "flags", key, "-"), flags...), stdin, &out, &out)
}

func TestValueSetRefusesInputThatIsProbablyAMistake(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natsServer(t, &server.Options{JetStream: true})
	value := valueCommand(url)
	emptyFile := filepath.Join(t.TempDir(), "app.yml")
	natstest.Check(t, os.WriteFile(emptyFile, nil, 0o600))
	wantValue := func(key, want string) {
		t.Helper()
		if got := expect(t, exit.OK, value("get", "flags", "--", key)...).out; got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}

	// The error advises --, and does not repeat a value that may be a private key.
	expect(t, exit.Usage, value("set", "flags", "k", "-1")...).stderr("-- before")
	expect(t, exit.Usage, value("set", "flags", "k", "-----BEGIN KEY-----\nsecret")...).stderr("-- before").nowhere("secret")
	expect(t, exit.OK, value("set", "--", "flags", "k", "-1")...)

	expect(t, exit.Usage, value("set", "flags", "k", "@"+emptyFile)...).stderr("- <")
	if got := setFrom(t, url, "k", strings.NewReader("")); got != exit.Usage {
		t.Errorf("an empty pipe: exit code %d, want %d", got, exit.Usage)
	}
	wantValue("k", "-1")

	// An empty pipe loses nothing in a key without data, and still obeys --if-revision.
	for _, want := range []int{exit.OK, exit.Failed} {
		if got := setFrom(t, url, "new", strings.NewReader(""), "--if-revision", "0"); got != want {
			t.Errorf("an empty pipe for a key without data: exit code %d, want %d", got, want)
		}
	}
	wantValue("new", "")

	file := natstest.Must(os.Open(emptyFile))(t)
	defer file.Close()
	if got := setFrom(t, url, "k", file); got != exit.OK {
		t.Errorf("an empty file: exit code %d, want 0", got)
	}
	wantValue("k", "")
	expect(t, exit.OK, value("set", "flags", "k", "@daily")...)
	wantValue("k", "@daily")
}

func TestValueListWatchPrintsWholeStates(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	value := valueCommand(natsServer(t, &server.Options{JetStream: true}))
	expect(t, exit.OK, value("set", "other", "k", "1")...)
	watched, stop := follow(t, value("list", "hosts", "--watch", "-o", "json")...)
	defer stop()
	until(t, `(?m)^{"values":\[]}$`, watched.String)

	expect(t, exit.OK, value("set", "hosts", "db:5432", "up")...)
	expect(t, exit.OK, value("set", "hosts", "web 1", "up")...)
	until(t, `(?m)^{"values":\[{"key":"db:5432",[^}]*},{"key":"web 1",[^}]*}]}$`, watched.String)
	expect(t, exit.OK, value("delete", "hosts", "db:5432")...)
	until(t, `(?m)^{"values":\[{"key":"web 1",[^}]*}]}$`, watched.String)

	expect(t, exit.OK, value("list", "hosts")...).stdout(`"web 1"`)
}

func TestValueNamesTheMissingPermission(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	addr := serverFor(t, "shared", "root=admin", "w=member", "--write-values", "w=flags")
	as := func(pid string, args ...string) []string {
		return append(valueCommand(pid+":p@"+addr)(args...), "-i", pid)
	}
	expect(t, exit.OK, as("root", "set", "plans", "k", "1")...)

	expect(t, exit.OK, as("w", "set", "flags", "k", "1", "--role", "member")...)
	expect(t, exit.Connect, as("w", "set", "plans", "k", "2", "--role", "member")...).stderr("u.plans.k", "--write-values plans")
}

func TestDoctorWarnsBeforeValuesAreFull(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natsServer(t, &server.Options{JetStream: true})
	node := joinShop(t, url, "a", func(c *fabric.Config) { c.BucketBytes = 1 << 20 })
	set := natstest.Must(values.New(node, values.Config{Name: "flags"}))(t)
	const fix = "delete values, or raise the limit"

	for i := range 105 {
		natstest.Must(set.Put(t.Context(), fmt.Sprint(i), make([]byte, 3000)))(t)
		if i == 0 || i == 104 {
			_, out, _ := runCLI(t, "doctor", "-s", url, "-k", "shop")
			if got, want := strings.Contains(out, fix), i > 0; got != want || !strings.Contains(out, "values can grow") {
				t.Errorf("with %d values doctor warns: %v, want %v:\n%s", i+1, got, want, out)
			}
		}
	}
}
