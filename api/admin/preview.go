package admin

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// The answers to changes say in sentences what is to change, or what has changed. The command line and
// the console print them, so that both say the same.

// say adds sentences to the answer.
func say(resp *pontoonpb.RangeChangeResponse, format string, args ...any) {
	resp.Lines = append(resp.Lines, fmt.Sprintf(format, args...))
}

// spanText returns the bounds of a range. "max" is the end of its space.
func spanText(d *pontoonpb.Descriptor) string {
	return "from " + keynames.Between(d.Start, d.End)
}

func saySplit(resp *pontoonpb.RangeChangeResponse, key []byte, preview bool) {
	switch d := resp.Before[0]; {
	case len(resp.After) == 1:
		say(resp, "Range %d already starts at %s.", d.Id, ids.KeyString(key))
	case preview:
		say(resp, "Range %d, %s, will be split at %s.", d.Id, spanText(d), ids.KeyString(key))
	default:
		sayHolds(resp, resp.After[len(resp.After)-1])
	}
}

func sayHolds(resp *pontoonpb.RangeChangeResponse, d *pontoonpb.Descriptor) {
	what := "keys"
	if ids.SystemSpan.Contains(d.Start) {
		what = "leases"
	}
	say(resp, "Range %d holds the %s %s.", d.Id, what, spanText(d))
}

func sayMerge(resp *pontoonpb.RangeChangeResponse, preview bool) {
	if !preview {
		sayHolds(resp, resp.After[0])
		return
	}
	left, right := resp.Before[0], resp.Before[1]
	say(resp, "Range %d, %s, will be merged with range %d, %s.", left.Id, spanText(left), right.Id, spanText(right))
}

// sayTransfer asks the replicas which of them leads.
func (s *Service) sayTransfer(ctx context.Context, resp *pontoonpb.RangeChangeResponse, to ids.NodeID) {
	d := wire.DescriptorFromProto(resp.Before[0])
	infos, _ := s.describe(ctx, descs{d}, false)
	name := s.NodeName(ctx, to)
	switch leader := ids.NodeID(infos[0].Leader); leader {
	case to:
		say(resp, "%s already leads range %d.", name, d.ID)
	case 0:
		say(resp, "%s will lead range %d, which has no leader.", name, d.ID)
	default:
		say(resp, "%s will lead range %d instead of %s.", name, d.ID, s.NodeName(ctx, leader))
	}
}

func sayStarted(resp *pontoonpb.RangeChangeResponse) {
	say(resp, "Started job %d; see pontoon job show %d.", resp.Job, resp.Job)
}

func (s *Service) sayMove(
	ctx context.Context,
	resp *pontoonpb.RangeChangeResponse,
	r *pontoonpb.RangeMoveRequest,
) {
	if resp.Job != 0 {
		sayStarted(resp)
		return
	}
	say(resp, "The replica of range %d on %s will move to %s.", r.RangeId,
		s.NodeName(ctx, ids.NodeID(r.From)), s.NodeName(ctx, ids.NodeID(r.To)))
	say(resp, "Failures tolerated by the range: %s now, %s afterwards.", s.spareText(resp.Before[0]),
		s.spareText(resp.After[0]))
}

// spareText returns how many more nodes a range can lose, as far as this node hears the others.
func (s *Service) spareText(d *pontoonpb.Descriptor) string {
	voters, up := 0, 0
	for _, r := range d.Replicas {
		if r.Learner || r.Leaving {
			continue
		}
		voters++
		if node := ids.NodeID(r.Node); node == s.deps.Node || s.deps.Client.Alive(node) {
			up++
		}
	}
	if spare := up - voters/2 - 1; spare >= 0 {
		return fmt.Sprint(spare)
	}
	return "none, it has no quorum,"
}
