package doctor

import (
	"context"
	"encoding/json"
	"time"

	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

const (
	// surveySubject is answered by all servers, in every account. Each reply describes its server.
	surveySubject = "$SYS.REQ.ACCOUNT.PING.CONNZ"
	// surveyTimeout is how long doctor collects the replies, whose number it does not know.
	surveyTimeout = 300 * time.Millisecond
)

// A clusterSurvey counts the running servers with JetStream in one cluster.
type clusterSurvey struct {
	servers        int
	earlyElections int // how many of them announce early elections
}

// surveyCluster asks the servers of a cluster to describe themselves, which also finds those whose
// addresses are not advertised. No role includes that request. If it is denied, the result has only
// the servers to which doctor has connected.
func (d *doctor) surveyCluster(ctx context.Context, cluster string) clusterSurvey {
	survey := d.askServers(ctx, cluster)

	connected := 0
	for _, s := range d.servers {
		if s.JetStream && s.Cluster == cluster {
			connected++
		}
	}
	survey.servers = max(survey.servers, connected)
	return survey
}

// noteEarlyElections records what a survey means for a bucket with that many replicas.
func (d *doctor) noteEarlyElections(survey clusterSurvey, copies int) {
	d.slowElections = copies > 1 && survey.earlyElections <= max(survey.servers, copies)/2
	d.embeddedCluster = survey.earlyElections > 0
}

// askServers counts the replies to surveySubject.
func (d *doctor) askServers(ctx context.Context, cluster string) (survey clusterSurvey) {
	replies, err := d.ctl.SubscribeSync(d.ctl.NewInbox())
	if err != nil {
		return survey
	}
	defer replies.Unsubscribe()

	// No connection has this ID, so that a server need not list thousands of them.
	request := []byte(`{"cid":18446744073709551615}`)
	if !d.isPermitted(d.ctl, func() error { return d.ctl.PublishRequest(surveySubject, replies.Subject, request) }) {
		return survey
	}

	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	for {
		m, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			return survey
		}
		var reply struct {
			Server serverInfo `json:"server"`
		}
		if json.Unmarshal(m.Data, &reply) != nil || !reply.Server.JetStream || reply.Server.Cluster != cluster {
			continue
		}

		survey.servers++
		if reply.Server.Metadata[replicas.EarlyElectionsKey] == "true" {
			survey.earlyElections++
		}
	}
}
