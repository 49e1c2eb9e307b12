package placement

import (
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
		return retry.Backoff{First: planEvery, Max: operatorRetryMax}
	}
	return retry.Backoff{First: planEvery, Max: time.Duration(retrySeconds.Get()) * time.Second}
}

func retryKey(step balancer.Step) retry.Step {
	return retry.Step{Scheduler: step.Scheduler, Kind: step.Kind.String()}
}

// recordAttempt updates the backoff of a step that has ended. A merge counts for both of its ranges.
func (o *outcomes) recordAttempt(now time.Duration, step balancer.Step, err error) {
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

// causeOf returns an error as one line for operators.
func causeOf(err error) string {
	message := strings.TrimPrefix(status.Convert(err).Message(), "pontoon: ")
	return strings.ReplaceAll(message, "\n", "; ")
}
