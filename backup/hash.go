package backup

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// Hash is etcd's HashKV: a CRC-32C over the records of all versions in the order of their revisions.
type Hash struct {
	Sum      uint32
	Revision ids.Revision // everything up to it is in the sum
	Floor    ids.Revision // compaction floor; two hashes can be compared only if it is the same
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// hash sums up a cut. etcd leaves out, of the versions at or below the floor, all that do not live at the
// revision, for a compaction may have removed them already. But it leaves out none if nothing lives. A
// tombstone at the floor itself never counts, because only some releases of etcd keep it.
func hash(ctx context.Context, c *cut, sorted *sorter) (Hash, error) {
	var key, record []byte
	living := false
	err := c.read(ctx, ids.UserSpace, func(ev *kvevent.Event) error {
		newest := !bytes.Equal(key, ev.Key)
		live := newest && !ev.Tombstone
		key, living = ev.Key, living || live
		if ev.Tombstone && ev.Rev == c.floor {
			return nil
		}
		// A mark stands for the record, so that sorting takes little memory: CRC(4) length(4) old(1).
		r, build := recordOf(ev)
		record = build(r.Append(record[:0]))
		return sorted.add(r, func(dst []byte) []byte {
			dst = binary.LittleEndian.AppendUint32(dst, crc32.Checksum(record, castagnoli))
			dst = binary.LittleEndian.AppendUint32(dst, uint32(len(record)))
			if ev.Rev <= c.floor && !live {
				return append(dst, 1)
			}
			return append(dst, 0)
		})
	})
	if err != nil {
		return Hash{}, err
	}
	total := joiner{
		sum:     crc32.Checksum([]byte(etcdfile.KeyBucket), castagnoli),
		factors: make(map[int]uint32),
	}
	err = sorted.versions(func(_ etcdfile.Revision, mark []byte) error {
		if old := mark[8] == 1; !old || !living {
			total.add(binary.LittleEndian.Uint32(mark), int(binary.LittleEndian.Uint32(mark[4:])))
		}
		return nil
	})
	return Hash{Sum: total.sum, Revision: c.at, Floor: c.floor}, err
}
