package sim

import (
	"fmt"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// ceilingChecker checks that the sequencer's ceiling covers every revision in use, both in the placement log and on
// each disk. The next sequencer starts at the ceiling, so it would otherwise assign a revision twice.
type ceilingChecker struct {
	mu         sync.Mutex
	committed  ids.Revision            // guarded by mu: the highest ceiling in a committed entry
	used       ids.Revision            // guarded by mu: the highest revision in any log
	usedBefore map[uint64]ids.Revision // guarded by mu: used, when each placement entry was first applied
}

// commit records committed entries of the placement group.
func (k *ceilingChecker) commit(entries []*raftpb.Entry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, e := range entries {
		if _, seen := k.usedBefore[e.GetIndex()]; seen {
			continue
		}
		k.usedBefore[e.GetIndex()] = k.used
		var c pontoonpb.PlacementCommand
		if e.GetType() == raftpb.EntryNormal && proto.Unmarshal(e.GetData(), &c) == nil {
			k.committed = max(k.committed, ids.Revision(c.GetCeiling().GetCeiling()))
		}
	}
}

// use records a revision that a replica writes to its log.
func (k *ceilingChecker) use(revision ids.Revision) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.used = max(k.used, revision); revision > k.committed {
		return fmt.Errorf("revision %d is in use, but the highest committed ceiling is %d", revision, k.committed)
	}
	return nil
}

// checkStored checks the ceiling of an engine's placement replica, if it has one.
func (k *ceilingChecker) checkStored(e *storage.Engine) error {
	s, ok, err := e.Range(ids.PlacementRange)
	if !ok || err != nil {
		return err
	}
	view := e.View()
	defer view.Close()
	record, _, err := view.GetSystem([]byte{ids.SpaceSystem, 'q'}) // see catalog.Record
	if err != nil {
		return err
	}
	var stored pontoonpb.SequencerState
	if err := proto.Unmarshal(record, &stored); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if used := k.usedBefore[s.Applied.Index]; ids.Revision(stored.Ceiling) < used {
		return fmt.Errorf("the stored ceiling at entry %d is %d, but revision %d was in use by then", s.Applied.Index, stored.Ceiling, used)
	}
	return nil
}
