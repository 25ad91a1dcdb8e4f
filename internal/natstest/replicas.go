package natstest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// JetStream replicates a stream's settings and its log separately, and a replica stores a message
// with the settings that it has then. So replicas that all count as current can differ, and a
// client, which reads from the leader, notices only when another one leads.

// maxComparisons is how often the replicas are read before a difference counts. They are read one
// after the other, so a message that expires or arrives meanwhile looks like a difference once.
const maxComparisons = 3

// A record is a message as one replica has stored it.
type record struct{ subject, header, data string }

// CheckReplicas fails the test unless all replicas of each stream have the same records: the same
// subjects, headers and data under the same sequence numbers. It makes each replica the leader in
// turn, so all must be running, and no client should write meanwhile.
func (c *Cluster) CheckReplicas() {
	c.t.Helper()
	if err := c.compareAllReplicas(); err != nil {
		c.t.Errorf("natstest: %v", err)
	}
}

func (c *Cluster) compareAllReplicas() error {
	c.t.Helper()
	nc := c.Connect()
	defer nc.Close()
	js := JetStream(c.t, nc)

	var listed struct{ Streams []string }
	c.retry("no list of streams", func(ctx context.Context) error { return c.api(ctx, "STREAM.NAMES", &listed) })
	if len(listed.Streams) == 0 {
		return errors.New("there is no stream to compare")
	}

	var errs []error
	for _, stream := range listed.Streams {
		err := c.compareReplicas(js, stream)
		for n := 1; err != nil && n < maxComparisons; n++ {
			err = c.compareReplicas(js, stream)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// compareReplicas reads every replica of a stream once, and describes the first difference.
func (c *Cluster) compareReplicas(js jetstream.JetStream, stream string) error {
	c.t.Helper()
	var servers []string
	c.retry("replicas of "+stream+" are not current", func(ctx context.Context) (err error) {
		servers, err = currentReplicas(ctx, js, stream)
		return err
	})

	want := c.readReplica(js, stream, servers[0])
	for _, server := range servers[1:] {
		got := c.readReplica(js, stream, server)
		either := maps.Clone(want)
		maps.Copy(either, got)
		for _, seq := range slices.Sorted(maps.Keys(either)) {
			if got[seq] != want[seq] {
				return fmt.Errorf("stream %s: message %d is %.200q on %s, which has %d, but %.200q on %s, which has %d",
					stream, seq, got[seq], server, len(got), want[seq], servers[0], len(want))
			}
		}
	}
	return nil
}

// currentReplicas returns the servers that have a replica of a stream, the leader first. It returns
// an error unless there are as many as the settings ask for, and all are current.
func currentReplicas(ctx context.Context, js jetstream.JetStream, stream string) ([]string, error) {
	st, err := js.Stream(ctx, stream)
	if err != nil {
		return nil, err
	}
	info := st.CachedInfo()
	if info.Cluster == nil || info.Cluster.Leader == "" {
		return nil, errors.New("the stream has no leader")
	}

	servers := []string{info.Cluster.Leader}
	for _, r := range info.Cluster.Replicas {
		if !r.Current || r.Offline {
			return nil, fmt.Errorf("%s is behind", r.Name)
		}
		servers = append(servers, r.Name)
	}
	if len(servers) != info.Config.Replicas {
		return nil, fmt.Errorf("the replicas are on %v, want %d", servers, info.Config.Replicas)
	}
	return servers, nil
}

// readReplica makes a server the leader of a stream, and returns its records by sequence number.
func (c *Cluster) readReplica(js jetstream.JetStream, stream, server string) (records map[uint64]record) {
	c.t.Helper()
	c.retry("cannot read the replica of "+stream+" on "+server, func(ctx context.Context) error {
		if err := transferLeadership(ctx, js, stream, server); err != nil {
			return err
		}
		var err error
		records, err = readRecords(c.t.Context(), js.Conn(), stream)
		if err != nil {
			return err
		}

		// The records are that server's only if it still leads.
		ctx, cancel := context.WithTimeout(c.t.Context(), apiTimeout)
		defer cancel()
		servers, err := currentReplicas(ctx, js, stream)
		if err == nil && servers[0] != server {
			return fmt.Errorf("%s has become the leader", servers[0])
		}
		return err
	})
	return records
}

// transferLeadership returns nil if server leads the stream. Otherwise it asks the leader to step
// down for that server, and returns an error, so that the caller checks again.
func transferLeadership(ctx context.Context, js jetstream.JetStream, stream, server string) error {
	servers, err := currentReplicas(ctx, js, stream)
	if err != nil || servers[0] == server {
		return err
	}
	request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, server)
	reply, err := js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+stream, request)
	if err != nil {
		return err
	}
	return fmt.Errorf("%s was asked to step down: %s", servers[0], reply.Data)
}

// readRecords reads a stream from its leader. nats.go would use direct gets if the stream allows
// them, and any replica may answer those.
func readRecords(ctx context.Context, nc *nats.Conn, stream string) (map[uint64]record, error) {
	records := map[uint64]record{}
	for next := uint64(1); ; {
		request := fmt.Appendf(nil, `{"seq":%d,"next_by_subj":">"}`, next)
		limited, cancel := context.WithTimeout(ctx, apiTimeout)
		reply, err := nc.RequestWithContext(limited, "$JS.API.STREAM.MSG.GET."+stream, request)
		cancel()
		if err != nil {
			return nil, err
		}

		var got struct {
			Error   *jetstream.APIError
			Message struct {
				Subject    string
				Seq        uint64
				Hdrs, Data []byte
			}
		}
		switch err := json.Unmarshal(reply.Data, &got); {
		case err != nil:
			return nil, err
		case got.Error != nil && got.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound:
			return records, nil
		case got.Error != nil:
			return nil, got.Error
		}

		m := got.Message
		records[m.Seq] = record{subject: m.Subject, header: string(m.Hdrs), data: string(m.Data)}
		next = m.Seq + 1
	}
}
