package doctor

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/address"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

const (
	// jszTimeout limits the wait for the servers' settings, because one of them may be frozen.
	jszTimeout = 2 * time.Second

	syncSetting  = "jetstream { sync_interval: always }"
	unsyncedLoss = "a power cut can then lose the latest durable messages and values, jobs may run again, and fencing tokens may repeat"
)

// A jetStreamConfig is what a server tells the system account about its JetStream.
type jetStreamConfig struct {
	Domain       string        `json:"domain"`
	SyncInterval time.Duration `json:"sync_interval"` // 0 if the server has no JetStream
	SyncAlways   bool          `json:"sync_always"`
}

// checkSync reports which of the running servers do not sync each write. nc is a connection of the
// system user. Unless that settles the question, adviseSync gives its general advice later.
func (d *doctor) checkSync(ctx context.Context, nc *nats.Conn, running []string) {
	configs := readJetStreamConfigs(ctx, nc, running)
	allReplied := len(running) > 0 && len(configs) == len(running)

	var synced, unsynced []string
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		switch config := configs[name]; {
		case config.SyncInterval == 0, d.ep.Domain != "" && config.Domain != d.ep.Domain:
			// It stores nothing of the fabric, like a leaf node.
		case config.SyncAlways:
			synced = append(synced, name)
		default:
			unsynced = append(unsynced, name)
		}
	}

	switch {
	case len(unsynced) > 0:
		d.syncChecked = true
		d.Found.add("sync", Warning, "add this to the configuration, and restart those servers one at a time: "+syncSetting,
			"writes are confirmed before they are synced to disk on %s: %s", abbreviateList(unsynced), unsyncedLoss)
	case len(synced) > 0 && allReplied:
		d.syncChecked = true
		d.Found.add("sync", healthy, "", "each write is synced to disk on %s", abbreviateList(synced))
	}
}

// readJetStreamConfigs returns the settings of those of the servers that reveal them in time.
func readJetStreamConfigs(ctx context.Context, nc *nats.Conn, servers []string) map[string]jetStreamConfig {
	configs := map[string]jetStreamConfig{}
	replies, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return configs
	}
	defer replies.Unsubscribe()
	if err := nc.PublishRequest("$SYS.REQ.SERVER.PING.JSZ", replies.Subject, nil); err != nil {
		return configs
	}

	ctx, cancel := context.WithTimeout(ctx, jszTimeout)
	defer cancel()
	for len(configs) < len(servers) {
		m, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			break
		}
		var reply struct {
			Server serverInfo `json:"server"`
			Data   *struct {
				Config jetStreamConfig `json:"config"`
			} `json:"data"`
		}
		if json.Unmarshal(m.Data, &reply) != nil || reply.Data == nil {
			continue
		}
		if name := replicas.PrintableName(reply.Server.Name); slices.Contains(servers, name) {
			configs[name] = reply.Data.Config
		}
	}
	return configs
}

// adviseSync explains what a power cut can cost on separate servers, however many replicas there
// are. This is not a warning, because a server does not tell an ordinary client whether it syncs,
// so the warning could never be cleared.
func (d *doctor) adviseSync() {
	isEmbedded := d.embeddedCluster || strings.HasPrefix(d.nc.ConnectedServerName(), address.OwnServer)
	if d.syncChecked || isEmbedded {
		return
	}
	d.Found.add("sync", healthy, "make sure that each server's configuration has: "+syncSetting,
		"a separate nats-server syncs only every two minutes by default: %s", unsyncedLoss)
}
