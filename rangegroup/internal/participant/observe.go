package participant

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/lineage"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// observedBytesMax limits the keys and values in the response to one Prepare.
const observedBytesMax = 8 << 20

// errObservedTooMuch is for batches of transactions, whose coordinators cannot read the keys themselves. Their
// members are then retried separately.
var errObservedTooMuch = status.Error(codes.ResourceExhausted, "pontoon: a transaction over several ranges would read "+
	"more than 8 MiB in one range; read it on its own or with a limit")

// observe reads the spans of a Prepare as evaluation sees them. It returns no observations if they are large
// and the coordinator can read the keys itself.
func observe(s *overlay.State, op *pontoonpb.PrepareRequest) ([]*pontoonpb.Observation, links, error) {
	o := observer{state: s, optional: op.ObserveBytes > 0, room: observedBytesMax, spanRoom: int(op.ObserveBytes), links: links{}}
	out := make([]*pontoonpb.Observation, len(op.Observe))
	for i, want := range op.Observe {
		var err error
		switch out[i], err = o.observe(want); {
		case err == nil:
		case !errors.Is(err, eval.ErrManyWrites):
			return nil, nil, err
		case o.optional:
			return nil, o.links, nil
		default:
			return nil, nil, errObservedTooMuch
		}
	}
	return out, o.links, nil
}

// observer collects the observations of one Prepare.
type observer struct {
	state    *overlay.State
	optional bool // the coordinator can do without them
	room     int  // bytes left for all records
	spanRoom int  // if optional: bytes left for the records of spans with more than one key
	links    links
}

// observe reads one span. It fails with eval.ErrManyWrites if there is too much.
func (o *observer) observe(want *pontoonpb.Observe) (seen *pontoonpb.Observation, err error) {
	span := wire.SpanFromProto(want.Span)
	seen = &pontoonpb.Observation{}
	if want.Want == pontoonpb.Observe_COUNT {
		seen.Count, err = o.state.Count(span, o.optional)
		return seen, err
	}
	fits, metered := true, o.optional && !span.Single()
	link := lineage.First()
	err = o.state.See(span, want.Want == pontoonpb.Observe_VALUES, metered, func(key []byte, v *storage.Version) bool {
		seen.Records = append(seen.Records, &pontoonpb.Record{
			Key: key, Create: int64(v.Create), Mod: int64(v.Mod), Version: v.Version, Lease: v.Lease, Value: v.Value,
		})
		link = v.Lineage.Next(v.Mod)
		size := len(key) + len(v.Value) + 32
		o.room -= size
		if fits = o.room >= 0; fits && metered {
			o.spanRoom -= size
			fits = o.spanRoom >= 0 && o.state.Charge(1, size)
		}
		return fits
	})
	if err == nil && span.Single() {
		o.links[string(span.Start)] = link
	}
	if err == nil && !fits {
		err = eval.ErrManyWrites
	}
	seen.Count = int64(len(seen.Records))
	return seen, err
}
