//go:build linux

package peers

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// clusterSize is the number of servers of a cluster, for NATS and for etcd.
const clusterSize = 3

// clusterMemberRole runs one server of a NATS cluster that syncs each write. The arguments are its store, its name,
// the address of its route, and the routes of all members.
func clusterMemberRole(_ context.Context, args []string) (url string, err error) {
	own := server.RoutesFromStr("nats://" + args[2])[0]
	opts := &server.Options{
		ServerName: args[1], Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: args[0], SyncAlways: true, NoSigs: true,
		Cluster: server.ClusterOpts{Name: "peers", Host: own.Hostname()}, Routes: server.RoutesFromStr(args[3]),
	}
	if _, err := fmt.Sscan(own.Port(), &opts.Cluster.Port); err != nil {
		return "", err
	}
	srv, err := server.NewServer(opts)
	if err != nil {
		return "", err
	}
	srv.Start()
	if !srv.ReadyForConnections(waitTimeout) {
		return "", fmt.Errorf("%s is not ready after %v", args[1], waitTimeout)
	}
	return srv.ClientURL(), nil
}

// embeddedMemberRole is clusterMemberRole with package embedded, and so with early elections. The
// servers share the credentials file beside their stores.
func embeddedMemberRole(ctx context.Context, args []string) (url string, err error) {
	srv, err := embedded.Start(ctx, embedded.Config{
		StoreDir: args[0], Name: args[1], Listen: args[2], Routes: strings.Split(strings.ReplaceAll(args[3], "nats://", ""), ","),
		Credentials: filepath.Join(filepath.Dir(args[0]), "credentials.json"),
		// The holder that is lost with its server lists only that one.
		Options: func(o *server.Options) { o.Cluster.NoAdvertise = true },
	})
	if err != nil {
		return "", err
	}
	return srv.ClientURL(), nil
}

// startNATSCluster returns the processes and the URLs of a cluster's servers once it can create a
// replicated stream. role is "nats-member" or "embedded-member". The name of each server is its index.
func startNATSCluster(b *testing.B, role string) (servers []*process, urls []string) {
	b.Helper()
	var addrs []string
	for range clusterSize {
		addrs = append(addrs, freeAddr(b))
	}
	dir := b.TempDir()
	for i, addr := range addrs {
		name := strconv.Itoa(i)
		p := startRole(b, role, filepath.Join(dir, name), name, addr, "nats://"+strings.Join(addrs, ",nats://"))
		servers = append(servers, p)
		urls = append(urls, p.readyText)
	}

	nc := natstest.Must(nats.Connect(urls[0]))(b)
	defer nc.Close()
	js, ctx := natstest.Must(jetstream.New(nc))(b), natstest.Within(b, waitTimeout)
	natstest.Check(b, until(ctx, func() (bool, error) {
		try, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := js.CreateStream(try, jetstream.StreamConfig{Name: "ready", Replicas: clusterSize})
		return err == nil, nil
	}))
	natstest.Check(b, js.DeleteStream(ctx, "ready"))
	return servers, urls
}

// startEtcd starts an etcd of one or more members, and returns their processes and their URLs.
// Each syncs every write, which is etcd's default.
//
// etcd grants no lease shorter than 1.5 election timeouts, and the default timeout is 1 s. So the timeout is reduced for
// leases under 2 s, which does no harm on one machine.
func startEtcd(b *testing.B, path string, members int, lease time.Duration) (servers []*process, urls []string) {
	b.Helper()
	var clients, peers, cluster []string
	for i := range members {
		clients, peers = append(clients, "http://"+freeAddr(b)), append(peers, "http://"+freeAddr(b))
		cluster = append(cluster, fmt.Sprint("m", i, "=", peers[i]))
	}
	for i := range members {
		args := []string{
			"--name", fmt.Sprint("m", i), "--data-dir", b.TempDir(), "--listen-client-urls", clients[i], "--advertise-client-urls", clients[i],
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i], "--initial-cluster", strings.Join(cluster, ","), "--log-level", "error",
		}
		if lease < 2*time.Second {
			args = append(args, "--heartbeat-interval", "50", "--election-timeout", "500")
		}
		servers = append(servers, run(b, exec.Command(path, args...)))
	}
	for _, url := range clients {
		natstest.Check(b, awaitEtcd(natstest.Within(b, waitTimeout), url))
	}
	return servers, clients
}

func freeAddr(b *testing.B) string {
	return fmt.Sprint("127.0.0.1:", natstest.Must(natstest.FreePort())(b))
}
