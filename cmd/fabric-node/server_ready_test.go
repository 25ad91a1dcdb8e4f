//go:build unix

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A stream's directory without a stream in it makes a server unhealthy.
func TestReadyOnceTheServerWasHealthy(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	startUnhealthy := func(flags ...string) (url, brokenStream string) {
		store := t.TempDir()
		brokenStream = filepath.Join(store, "jetstream", "$G", "streams", "BROKEN")
		natstest.Check(t, os.MkdirAll(brokenStream, 0o700))
		url = startWithHTTP(t, append([]string{"run", "-k", "c", "--embedded", "--addr", "127.0.0.1:0", "--store", store}, flags...)...)
		awaitStatusCode(t, url+"/metrics", 200) // it has joined
		return url, brokenStream
	}

	url, brokenStream := startUnhealthy()
	checkResponse(t, url+"/livez", 200)
	checkResponse(t, url+"/readyz", 503, "BROKEN")
	natstest.Check(t, os.Remove(brokenStream))
	awaitStatusCode(t, url+"/readyz", 200)
	natstest.Check(t, os.Mkdir(brokenStream, 0o700))
	checkResponse(t, url+"/readyz", 200)

	url, _ = startUnhealthy("--no-health-check")
	awaitStatusCode(t, url+"/readyz", 200)
}

// The context that a server saves for its own machine includes the authority of server init.
func TestSavedLoginWithServerInit(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	dir := t.TempDir()
	expect(t, exit.OK, "server", "init", dir, "a:4222").stdout("client.json")
	expect(t, exit.Usage, "server", "init", dir, "a:4222").stderr("already exists")

	p := command(t, "server", "--addr", "127.0.0.1:0", "--credentials", filepath.Join(dir, "server.json")).start()
	defer p.stop()
	expect(t, exit.OK, "fabric", "list", "--context", p.prints(`--context (\S+\.json)`)[1])
}
