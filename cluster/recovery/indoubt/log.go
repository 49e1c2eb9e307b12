package indoubt

import (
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
