package adopt

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// ClosedSetting returns the setting that keeps other writers out of the prefix. The value is nil unless the prefix
// holds a copy that is not open yet. A restore derives the settings from the records with it.
func (r *Record) ClosedSetting() (name string, value []byte) {
	if r.Phase != Done && !r.Raised.IsZero() {
		value = encode(r.targets())
	}
	return gate.ClosedSetting + r.Name, value
}

// exposed reports whether the prefix accepts writes before its cut, as after a restore by 0.4.0.
func (a *Adopter) exposed(ctx context.Context, r *Record) (bool, error) {
	name, value := r.ClosedSetting()
	if value == nil {
		return false, nil
	}
	closed, err := a.destination("").hasSetting(ctx, name)
	return err == nil && !closed, err
}

func (r *Record) errExposed() error {
	return fmt.Errorf("the prefix %q accepts writes, so it may be in use: pontoon adopt cut %s --force keeps its keys, and ends the adoption",
		r.As, r.Name)
}

// keepClosed closes an exposed prefix again, unless clients may have put keys there.
func (s *session) keepClosed(ctx context.Context) error {
	if exposed, err := s.adopter.exposed(ctx, &s.rec); !exposed {
		return err
	}
	for _, span := range s.spans {
		unchanged := gate.Modified("", pb.Compare_LESS, s.rec.Whole.Destination+1)
		unchanged.Key, unchanged.RangeEnd = s.dst.bounds(span)
		resp, err := s.dst.Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{unchanged}})
		if err != nil {
			return err
		} else if !resp.Succeeded {
			return cmp.Or(s.commit(ctx), s.rec.errExposed())
		}
	}
	return s.closePrefix(ctx)
}

func (s *session) closePrefix(ctx context.Context) error {
	if err := s.commit(ctx); err != nil { // fails if it is open because another session has cut or aborted
		return err
	}
	s.closing = true
	return s.dst.set(ctx, gate.ClosedSetting+s.rec.Name, encode(s.rec.targets()))
}
