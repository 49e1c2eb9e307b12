package recovery

import (
	"cmp"
	"hash/crc32"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// Write identifies a version of a key. The branches of a forked history reuse revisions, so it includes the content.
type Write struct {
	Key       string
	Revision  ids.Revision
	Tombstone bool
	Checksum  uint32
}

// WriteOf returns the identity of a version.
func WriteOf(key []byte, v *storage.Version) Write {
	return Write{string(key), v.Mod, v.Tombstone, crc32.ChecksumIEEE(v.Value)}
}

// Committed describes the entries of a replica's tail that are known to be committed.
type Committed struct {
	Index  uint64 // of the last one, or the applied index
	Writes map[Write]bool
	// AppliedTerm is the term of the last applied entry.
	AppliedTerm uint64
	// Resolved is a revision up to which the replica has all writes, once it has applied the entries.
	Resolved ids.Revision
	// Omitted is the newest revision with writes that are not in Writes, because they depend on the replica's state.
	Omitted ids.Revision
	// Last is the newest revision in the entries. That of a transaction may have no writes yet.
	Last ids.Revision
}

// ReadCommitted reads the tail of a stopped replica up to its commit index, or up to atLeast if that is higher.
func ReadCommitted(e *storage.Engine, id ids.RangeID, atLeast uint64) (c Committed, err error) {
	s, there, err := e.Range(id)
	if err != nil || !there {
		return c, cmp.Or(err, errChanged)
	}
	s.Last = min(s.Last, max(atLeast, s.HardState.GetCommit(), s.Applied.Index))
	c.Index, c.Writes, c.AppliedTerm = s.Last, map[Write]bool{}, s.Applied.Term
	sameSpan := true
	err = eachEntry(e, &s, s.Applied.Index+1, func(ent *raftpb.Entry) error {
		if ent.GetType() != raftpb.EntryNormal || len(ent.GetData()) == 0 {
			return nil
		}
		kind := logentry.Kind(ent.GetData()[0])
		if sameSpan = sameSpan && kind != logentry.Change; kind != logentry.Writes && !kind.Steps() {
			return nil
		}
		h, writes, err := logentry.Decode(ent.GetData())
		c.Last = max(c.Last, h.Last, h.TxnLast)
		if sameSpan {
			c.Resolved = max(c.Resolved, h.Resolved)
		}
		if len(h.Deletes) > 0 || kind == logentry.StagedSteps {
			c.Omitted = max(c.Omitted, h.Last, h.TxnLast)
		}
		if err != nil || kind == logentry.StagedSteps {
			return err
		}
		return storage.DecodeWrites(writes, func(key []byte, v *storage.Version) error {
			if !v.Replaced {
				c.Writes[WriteOf(key, v)] = true
			}
			return nil
		})
	})
	return c, err
}
