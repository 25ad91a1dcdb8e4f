package doctor

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// maxStateStreamBytes is the size from which a stream with states gets a warning. When a state
// changes after two quiet minutes, nats-server reads all that the stream has stored since that
// state, and the stream's other writes wait.
const maxStateStreamBytes = 1e9

// checkStateStreams checks the size of the streams in which consumer groups keep states.
func (d *doctor) checkStateStreams(ctx context.Context) {
	for _, stream := range slices.Sorted(maps.Keys(d.stateStreams)) {
		name, subject := advice.Quote(stream), kv.API(d.ep.Domain)+"STREAM.INFO."+stream

		// No role needs this permission, so its lack is no fault.
		if !d.isPermitted(d.ctl, func() error { return d.ctl.PublishMsg(d.probeMessage(subject)) }) {
			if d.probeErr == nil {
				d.Found.add("states", healthy, "to check it, use a login that may read the states", "the size of stream %s was not checked", name)
			}
			continue
		}

		info, err := d.readStreamInfo(ctx, subject)
		switch {
		case jsapi.HasCode(err, jetstream.JSErrCodeStreamNotFound): // its group reports that when it runs
		case err != nil:
			d.Found.add("states", Unknown, cmp.Or(d.App.Hint(err), "try again"), "cannot read the size of stream %s: %v", name, err)
		case info.State.Bytes >= maxStateStreamBytes:
			d.Found.add("states", Warning, `purge the outputs that have been read, and delete idle states; see "Keep the stream of the states small" in docs/reference/consumer-groups.md`,
				"stream %s has states and %.1f GB, so one change of an old state can stall its writes for seconds", name, float64(info.State.Bytes)/1e9)
		}
	}
}

func (d *doctor) readStreamInfo(ctx context.Context, subject string) (info jetstream.StreamInfo, err error) {
	ctx, cancel := context.WithTimeout(ctx, d.App.Opts.Timeout)
	defer cancel()
	reply, err := conn.Request(ctx, d.ctl, subject, nil)
	if err == nil {
		err = jsapi.Decode(reply.Data, &info)
	}
	return info, err
}
