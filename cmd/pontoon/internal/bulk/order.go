package bulk

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/extsort"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// sortRanked copies the changes that have a rank to c.ordered, by rank and then by key.
func (c *Changes) sortRanked(ctx context.Context) error {
	const numberBytes = 8
	sorter, err := NewSorter()
	if err != nil {
		return err
	}
	defer sorter.Close()
	err = c.spool.all().each(func(ch change) error {
		if ch.rank == 0 {
			return nil
		}
		rank := binary.BigEndian.AppendUint64(nil, uint64(ch.rank))
		guard := binary.BigEndian.AppendUint64(nil, uint64(ch.guard))
		if err := sorter.Add(append(rank, ch.key...), guard, ch.value); err != nil {
			return TempError(err)
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	var lastRank int64
	err = sorter.Records(func(r extsort.Record) error {
		ch := change{
			rank: int64(binary.BigEndian.Uint64(r.Key)), key: r.Key[numberBytes:],
			guard: int64(binary.BigEndian.Uint64(r.Value)), value: r.Value[numberBytes:],
		}
		if ch.rank != lastRank {
			c.Revisions++
			lastRank = ch.rank
		}
		return c.ordered.add(ch)
	})
	if err != nil {
		return err
	}
	return c.ordered.flush()
}

// Estimate returns roughly how long Apply takes, and how long it would take without Options.Ordered. It must follow Check.
func (c *Changes) Estimate(rate int) (ordered, unordered time.Duration) {
	const perKey = 15 * time.Microsecond
	perTxn := max(2*c.roundTrip, time.Millisecond) // a commit also waits for the followers
	total := time.Duration(c.Total())
	unordered = total*perKey + total*perTxn/(txnOpsMax*writersPerLeader)
	ordered = unordered + time.Duration(c.Revisions)*perTxn
	if rate == 0 {
		return ordered, unordered
	}
	paced := time.Second / time.Duration(rate) * total
	return max(ordered, paced), max(unordered, paced)
}

// Range is the start of a range, and the node that leads it.
type Range struct {
	Start  []byte
	Leader uint64
}

// FindRanges returns the ranges of the changes in key order. It finds none without the permission to list them, or if
// they would make no difference.
func (c *Changes) FindRanges(ctx context.Context, conn *cli.Conn) (ranges []Range) {
	if c.removal || c.Total()-c.ranked <= txnOpsMax {
		return nil
	}
	resp, _ := conn.RangeList(ctx, &pontoonpb.RangeListRequest{Key: c.First[0].Key, RangeEnd: ids.Next(c.lastKey)})
	for _, info := range resp.GetRanges() {
		r := Range{Leader: info.Leader}
		if start := info.GetRange().GetStart(); ids.UserSpace.Contains(start) {
			r.Start = ids.EtcdKey(start)
		}
		ranges = append(ranges, r)
	}
	slices.SortFunc(ranges, func(a, b Range) int { return bytes.Compare(a.Start, b.Start) })
	return ranges
}

// divide returns the work of each writer of the changes without a rank. No part crosses the boundary of a range, and
// all parts of a writer have the same leader.
func (s *spool) divide(ranges []Range) (work [][]spoolPart, _ error) {
	byLeader := map[uint64][]spoolPart{}
	var leader uint64
	var offset int64
	room := 0 // in the leader's last part
	err := s.all().each(func(ch change) error {
		from := offset
		offset += ch.spooledBytes()
		if ch.rank != 0 {
			return nil
		}
		for len(ranges) > 0 && bytes.Compare(ranges[0].Start, ch.key) <= 0 {
			leader, room = ranges[0].Leader, 0
			ranges = ranges[1:]
		}
		if room == 0 {
			byLeader[leader] = append(byLeader[leader], spoolPart{f: s.f, from: from})
			room = txnOpsMax
		}
		room--
		parts := byLeader[leader]
		parts[len(parts)-1].to = offset
		return nil
	})
	for _, parts := range byLeader {
		writers := min(writersPerLeader, max(writersMax/len(byLeader), 1))
		partsPerWriter := (len(parts) + writers - 1) / writers
		work = slices.AppendSeq(work, slices.Chunk(parts, partsPerWriter))
	}
	return work, err
}
