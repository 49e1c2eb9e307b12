package storage

import (
	"encoding/binary"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

func TestAppliedKeepsMark(t *testing.T) {
	for _, want := range []Applied{{}, {Mark: 7}, {Mark: 900}, {Mark: 7, AuthFence: 300}, {Mark: 900, AuthFence: markTag}} {
		want.Index, want.Term, want.GCFloor, want.Collected, want.MaxRevision = 1, 2, 4, 3, 900
		bare := appendApplied(nil, want)
		withStats := rangestats.Unknown(ids.UserSpace).Save(bare, false, func(uint64, []byte) {})
		for _, record := range [][]byte{bare, withStats} {
			var got Applied
			if err := decodeApplied(record, &got); err != nil || got != want {
				t.Errorf("%x is read as %+v, %v; want %+v", record, got, err, want)
			}
		}
	}
}

// Earlier releases do not maintain the mark, so any of their revisions may cross ranges.
func TestAppliedOfEarlierReleaseIsMarked(t *testing.T) {
	var record []byte
	for _, n := range []uint64{1, 2, 4, 900, 3} {
		record = binary.AppendUvarint(record, n)
	}
	withStats := rangestats.Unknown(ids.UserSpace).Save(record, false, func(uint64, []byte) {})
	for _, record := range [][]byte{record[:len(record)-1], record, withStats} {
		var got Applied
		if err := decodeApplied(record, &got); err != nil || got.Mark != 900 {
			t.Errorf("%x is read as %+v, %v", record, got, err)
		}
	}
}
