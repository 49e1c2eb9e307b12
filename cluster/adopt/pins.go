package adopt

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// pins binds each name to the first adoption that a command has seen under it, by the create revision of its record. So a
// command that stalls, or waits for a confirmation, never acts on a later adoption with that name.
type pins struct{ created map[string]int64 }

// pin binds a name unless it is bound already, and reports whether it is bound to the given record.
func (p *pins) pin(name string, created int64) bool {
	if p.created == nil {
		p.created = map[string]int64{}
	}
	if p.created[name] == 0 {
		p.created[name] = created
	}
	return p.created[name] == created
}

// guard requires that the pinned record exists, or any record if the name is not bound.
func (p *pins) guard(name string) *pb.Compare {
	if p.created[name] == 0 {
		return gate.Modified(RecordPrefix+name, pb.Compare_GREATER, 0)
	}
	return &pb.Compare{
		Key: []byte(RecordPrefix + name), Target: pb.Compare_CREATE, Result: pb.Compare_EQUAL,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: p.created[name]},
	}
}

func (p *pins) notFound(name string) error {
	if p.created[name] != 0 {
		return fmt.Errorf("%w: %s was aborted or forgotten after this command began; check pontoon adopt status", ErrNotFound, name)
	}
	return fmt.Errorf("%w: %s; pontoon adopt status lists all", ErrNotFound, name)
}
