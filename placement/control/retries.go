package control

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/status"
)

// retrySeconds is the longest pause between the attempts at an optional step. An attempt may hold up the range's requests
// for a second, which is then 0.3% of the time.
var retrySeconds = threshold.New("placement.retrySeconds", 300, 4)

// operatorRetryMax is that pause for an operator's job. It is short, because someone is waiting for the job.
const operatorRetryMax = 15 * time.Second

// backoffOf returns how a scheduler's failed steps are retried.
func backoffOf(scheduler string) retry.Backoff {
	switch scheduler {
	case balancer.Repair, balancer.Drain, balancer.Decommission:
		return retry.Backoff{} // availability depends on these, so the next plan repeats them
	case byOperator:
		return retry.Backoff{Min: planEvery, Max: operatorRetryMax}
	}
	return retry.Backoff{Min: planEvery, Max: time.Duration(retrySeconds.Get()) * time.Second}
}

func retryKey(step balancer.Step) retry.Step {
	return retry.Step{Scheduler: step.Scheduler, Kind: step.Kind.String()}
}

// recordAttempt updates the backoff of a step that has ended. A merge counts for both of its ranges.
//
// Adding a learner only begins a copy. That succeeds when the learner has caught up, and fails if it is removed before.
func (o *outcomes) recordAttempt(now time.Duration, step balancer.Step, err error) {
	if err == nil && step.Kind == balancer.AddLearner {
		o.copying[copyKey{step.Range, step.Node}] = doing{step, now}
		return
	}
	if err == nil && step.Kind == balancer.RemoveReplica {
		o.abandonCopy(now, step)
	}
	for _, id := range []ids.RangeID{step.Range, step.Other} {
		switch {
		case id == 0:
		case err == nil:
			o.retries.Succeeded(id, retryKey(step))
		default:
			o.retries.Failed(id, retryKey(step), causeOf(err), now, backoffOf(step.Scheduler))
		}
	}
}

// copyKey identifies the copy of a range to a node.
type copyKey struct {
	id ids.RangeID
	to ids.NodeID
}

// abandonCopy counts the removal of a learner that has not caught up as a failure of the step that added it.
func (o *outcomes) abandonCopy(now time.Duration, removal balancer.Step) {
	key := copyKey{removal.Range, removal.Remove}
	if added, ok := o.copying[key]; ok {
		delete(o.copying, key)
		cause := "the copy was abandoned: " + removal.Reason
		o.retries.Failed(key.id, retryKey(added.step), cause, now, backoffOf(added.step.Scheduler))
	}
}

// reviewCopies ends the copies that a snapshot of the cluster shows as complete or gone.
func (o *outcomes) reviewCopies(c *balancer.Cluster) {
	if len(o.copying) == 0 {
		return
	}
	inFlight := map[copyKey]bool{}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			key := copyKey{r.Desc.ID, rep.Node}
			added, ok := o.copying[key]
			// The placement group's replicas are only assumed to be up to date.
			caughtUp := key.id != ids.PlacementRange && slices.Contains(r.CaughtUp, rep.Node)
			switch {
			case !ok:
			case rep.Learner && !caughtUp:
				inFlight[key] = true
				o.retries.Keep(key.id, retryKey(added.step), c.Now)
			default:
				delete(o.copying, key)
				o.retries.Succeeded(key.id, retryKey(added.step))
			}
		}
	}
	maps.DeleteFunc(o.copying, func(key copyKey, added doing) bool {
		return !inFlight[key] && c.Now-added.at >= describedWithin
	})
}

// causeOf returns an error as one line for operators.
func causeOf(err error) string {
	message := strings.TrimPrefix(status.Convert(err).Message(), "pontoon: ")
	return strings.ReplaceAll(message, "\n", "; ")
}
