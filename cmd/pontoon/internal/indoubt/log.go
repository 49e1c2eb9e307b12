package indoubt

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// Log records the batches that the operator has accepted.
func Log(log *zap.Logger, list []*pontoonpb.BatchInDoubt) {
	for _, b := range list {
		log.Warn("rebuilding the placement group may leave a batch of transactions partly applied",
			zap.String("batch", b.Id), zap.Bool("commits", b.Commits), zap.Strings("keys", Keys(b)))
	}
}

type consentKey struct{}

// WithConsent marks a salvage that cannot ask, and whose operator has already chosen to continue from one member's data.
// Its batches in doubt go to the log. A context carries this, because the signature of node.SalvageFunc is released.
func WithConsent(ctx context.Context, log *zap.Logger) context.Context {
	return context.WithValue(ctx, consentKey{}, log)
}

// Accept logs the batches and returns true if ctx is from WithConsent.
func Accept(ctx context.Context, list []*pontoonpb.BatchInDoubt) bool {
	log, ok := ctx.Value(consentKey{}).(*zap.Logger)
	if ok {
		Log(log, list)
	}
	return ok
}
