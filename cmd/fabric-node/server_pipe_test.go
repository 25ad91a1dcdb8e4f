//go:build unix

package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// With --tls-key <(command), the key never touches a disk, and can be read only once.
func TestServerTakesItsKeyFromAPipe(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	natstest.Check(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	der := must(x509.CreateCertificate(rand.Reader, template, template, public, private))
	cert := tempFile(t, "cert.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	for _, nodes := range []string{"1", "3"} {
		if nodes != "1" && !natstest.CanCluster {
			continue
		}
		r, w, err := os.Pipe()
		natstest.Check(t, err)
		natstest.Check(t, pem.Encode(w, &pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(private))}))
		natstest.Check(t, w.Close())
		p := command(t, "server", "--addr", "127.0.0.1:0", "--insecure", "--nodes", nodes, "--store", t.TempDir(), "--tls-cert", cert, "--tls-ca", cert, "--tls-key", "/dev/fd/3")
		p.ExtraFiles, p.ends = []*os.File{r}, []*os.File{r}
		addr := p.start().prints(`ready.*?(127\.0\.0\.1:\d+)|error.*`)[1]
		if addr == "" {
			t.Fatalf("--nodes %s: the server did not start", nodes)
		}
		natstest.Dial(t, "tls://"+addr, nats.RootCAs(cert)).Close()
		p.stop()
	}
}
