package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startProgram starts another program than fabric-node, which is killed at the end of the test.
func startProgram(t *testing.T, path string, args ...string) *proc {
	t.Helper()
	p := &proc{Cmd: exec.Command(path, args...), t: t, done: make(chan struct{})}
	p.Stdout, p.Stderr = &p.log, &p.log
	natstest.DieWithParent(p.Cmd)
	return p.start()
}

func freeAddress() string { return fmt.Sprint("127.0.0.1:", must(natstest.FreePort())) }

// startAPIServer starts etcd and kube-apiserver on the loopback interface, and returns a function that runs kubectl there.
func startAPIServer(t *testing.T) (kubectl func(args ...string) (string, error)) {
	const install = "install kubernetes-server, kubernetes-client and etcd from conda-forge"
	etcd, apiServer, client := natstest.Program(t, "etcd", install), natstest.Program(t, "kube-apiserver", install), natstest.Program(t, "kubectl", install)
	dir, clients, peers, port := t.TempDir(), "http://"+freeAddress(), "http://"+freeAddress(), must(natstest.FreePort())
	startProgram(t, etcd, "--data-dir", filepath.Join(dir, "etcd"), "--listen-client-urls", clients, "--advertise-client-urls", clients,
		"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers, "--initial-cluster", "default="+peers)

	token, signer := rand.Text(), must(rsa.GenerateKey(rand.Reader, 2048))
	key := tempFile(t, "key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(signer)})))
	startProgram(t, apiServer, "--etcd-servers", clients, "--cert-dir", dir,
		"--bind-address", "127.0.0.1", "--secure-port", fmt.Sprint(port), "--advertise-address", "127.0.0.1", "--endpoint-reconciler-type", "none",
		"--token-auth-file", tempFile(t, "tokens.csv", token+",admin,1,system:masters\n"), "--authorization-mode", "RBAC",
		"--service-account-issuer", "test", "--service-account-key-file", key, "--service-account-signing-key-file", key,
		"--service-cluster-ip-range", "10.0.0.0/24")

	kubectl = func(args ...string) (string, error) {
		out, err := exec.Command(client, append([]string{
			"--kubeconfig", os.DevNull, "--cache-dir", filepath.Join(dir, "cache"), "--server", fmt.Sprint("https://127.0.0.1:", port),
			"--certificate-authority", filepath.Join(dir, "apiserver.crt"), "--token", token,
		}, args...)...).CombinedOutput()
		return string(out), err
	}
	untilWithin(t, 3*time.Minute, "^ok", func() string { out, _ := kubectl("get", "--raw", "/readyz"); return out })
	return kubectl
}

// A real API server accepts the kustomization without unknown fields, in a namespace that allows only restricted pods.
func TestManifestsOnAnAPIServer(t *testing.T) {
	natstest.Slow(t)
	kubectl := startAPIServer(t)
	run := func(args ...string) string {
		t.Helper()
		out, err := kubectl(args...)
		if err != nil {
			t.Fatalf("kubectl %q: %v\n%s", args, err, out)
		}
		return out
	}
	run("create", "namespace", "shop")
	run("label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted", "pod-security.kubernetes.io/warn=restricted")
	apply := []string{"apply", "--namespace", "shop", "--server-side", "--validate=strict", "--warnings-as-errors"}
	out := run(append(apply, "--kustomize", filepath.Join(deployDir, "kubernetes"))...)
	contains(t, "the applied objects", out, "deployment.apps/crawl", "cronjob.batch/invoices", "deployment.apps/fabric-web", "service/fabric-web")
	contains(t, "the pods that the Service selects", run("get", "--namespace", "shop", "service/fabric-web", "-o", "jsonpath={.spec.selector}"),
		`"app.kubernetes.io/name":"fabric-web"`)

	out = run(append(apply, "--filename", filepath.Join(deployDir, "kubernetes", "servers.yaml"))...)
	contains(t, "the applied servers", out, "statefulset.apps/nats", "service/nats-routes", "poddisruptionbudget.policy/nats")
	contains(t, "the mode of the servers' secret", run("get", "--namespace", "shop", "statefulset/nats", "-o", "jsonpath={..defaultMode}"), fmt.Sprint(0o440))

	// The real kubectl accepts the printed commands that create the secrets.
	secrets := t.TempDir()
	expect(t, exit.OK, "server", "init", secrets, serviceAddress)
	for _, line := range headerCommands(t, serversManifest) {
		if args, ok := strings.CutPrefix(line, "kubectl create "); ok {
			args = strings.ReplaceAll(args, " secrets/", " "+secrets+"/")
			run(append([]string{"create", "--namespace", "shop"}, strings.Fields(args)...)...)
		}
	}
	contains(t, "the secrets", run("get", "--namespace", "shop", "secrets"), "nats-server", "nats-client", "nats-login")

	// These show that the checks above can fail.
	for change, edit := range map[string]*strings.Replacer{
		"livenesProbe": strings.NewReplacer("livenessProbe", "livenesProbe"),
		"PodSecurity":  strings.NewReplacer("allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true"),
	} {
		broken := tempFile(t, "broken.yaml", edit.Replace(readDeployFile(t, workerManifest)))
		if out, err := kubectl(append(apply, "--filename", broken)...); err == nil || !strings.Contains(out, change) {
			t.Errorf("a manifest that violates %s: %v\n%s", change, err, out)
		}
	}
}

// Pods that start before NATS wait for it, alive but not ready. A worker that takes three seconds to stop gets them.
func TestPodsStartWithoutNATSAndStopSlowly(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	d := deployment{
		id: "crawl-a", env: map[string]string{"FABRIC_SERVER": s.URL()},
		program: []string{"sh", "-c", `trap 'sleep 3; echo "worker $FABRIC_WORKER_INDEX finished"; exit' TERM; echo "worker $FABRIC_WORKER_INDEX started"; sleep 1000 & wait`},
	}
	s.Stop()
	worker, web := d.command(t, workerManifest).start(), d.command(t, webManifest).start()
	urls := []string{worker.httpURL(), web.httpURL()}
	time.Sleep(7 * time.Second) // other commands give up after 5 s
	for _, url := range urls {
		checkResponse(t, url+"/livez", 200)
		checkResponse(t, url+"/readyz", 503)
	}
	s.Start()
	for _, url := range urls {
		awaitStatusCode(t, url+"/readyz", 200)
	}
	checkResponse(t, urls[0]+"/metrics", 200, `natsfabric_lease_seconds{fabric="shop/production"} 5`)
	worker.prints(`(?s)worker \d started.*worker \d started`)
	worker.Process.Signal(syscall.SIGTERM)
	worker.code()
	contains(t, "the pod's log", worker.log.String(), "worker 0 finished", "worker 1 finished")
}

// The pod that retries a failed run fails too, so that Kubernetes does not mark the Job as complete.
func TestCronJobRetryFails(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	env := map[string]string{"FABRIC_SERVER": natstest.Start(t).URL()}
	for _, pod := range []string{"invoices-a", "invoices-b"} {
		if code := (deployment{id: pod, env: env, program: []string{"false"}}).command(t, cronJobManifest).start().code(); code == 0 {
			t.Errorf("%s exits with 0 although the run has failed", pod)
		}
	}
}

// A job needs a temporary directory for its checkpoint.
func TestPodsHaveAWritableDirectory(t *testing.T) {
	for _, file := range []string{workerManifest, cronJobManifest} {
		contains(t, file, readDeployFile(t, file), "- {name: tmp, mountPath: /tmp}", "emptyDir:")
	}
}
