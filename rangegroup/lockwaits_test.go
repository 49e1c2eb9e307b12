package rangegroup

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestLockWaits runs scripts against the leader of one range, which has the keys a and b. A transaction's number
// is its age: 1 is the oldest. No time passes unless the script says so, so a handover that waited for a timer
// would show.
//
//	lock txn=N key=K [end=K] [shared]   Prepare; with wait=MS, one that limits its wait for locks
//	                                    with node=N, one of that coordinator; with optional=(K,…), one that may skip these keys
//	commit txn=N key=K [batch=N]        Commit, which writes the key once for each transaction of the batch
//	abort txn=N [node=N]                Resolve without a commit
//	yield txn=N                         what the coordinator of a wounded transaction sends
//	put key=K                           a request of one range
//	sleep for=D
//
// The output has the requests that were answered, the wounds, and the requests that still wait.
func TestLockWaits(t *testing.T) {
	datadriven.Walk(t, "testdata/lockwaits", func(t *testing.T, path string) {
		s := &lockScript{stepWorld: newStepWorld(t), tokens: map[uint64]uint64{}}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s.run(t, d)
			s.pump()
			return s.report()
		})
	})
}

type lockScript struct {
	*stepWorld
	waiting []scripted
	tokens  map[uint64]uint64 // by transaction
}

type scripted struct {
	*pending
	name string
	txn  uint64
}

func (s *lockScript) run(t *testing.T, d *datadriven.TestData) {
	var (
		txn            uint64
		key, end, wait string
		batch          = 1
		op             proto.Message
	)
	d.MaybeScanArgs(t, "txn", &txn)
	d.MaybeScanArgs(t, "key", &key)
	d.MaybeScanArgs(t, "end", &end)
	d.MaybeScanArgs(t, "batch", &batch)
	name := d.Cmd + " " + strconv.FormatUint(txn, 10)
	switch d.Cmd {
	case "lock":
		p := prepareOf(txn, 1, !d.HasArg("shared"), key)
		p.Locks[0].Span = wire.SpanToProto(span(key, end))
		var ms uint64
		d.MaybeScanArgs(t, "wait", &ms)
		p.LockWaitMs = uint32(ms)
		d.MaybeScanArgs(t, "node", &p.Attempt.Node)
		var optional []string
		d.MaybeScanArgs(t, "optional", &optional)
		for _, other := range optional {
			if other == key {
				p.Optional = append(p.Optional, 0)
				continue
			}
			p.Optional = append(p.Optional, uint32(len(p.Locks)))
			p.Locks = append(p.Locks, &pontoonpb.TxnLock{Span: keys(other)[0], Exclusive: p.Locks[0].Exclusive})
		}
		op = p
	case "commit":
		c := commitOf(txn, s.tokens[txn])
		c.Effects, c.ExtraRevisions = nil, uint32(batch-1)
		for i := range batch {
			e := effectsOf(fmt.Sprint("t", txn, ".", i), key)[0]
			e.Writes[0].ModOffset = uint32(i)
			c.Effects = append(c.Effects, e)
		}
		op = c
	case "abort":
		r := resolveOf(txn, "a", 0)
		d.MaybeScanArgs(t, "node", &r.Attempt.Node)
		op = r
	case "yield":
		op = &pontoonpb.YieldRequest{Attempt: attempt(txn)}
	case "put":
		op, name = putOf(key, "put"), "put "+key
	case "sleep":
		d.ScanArgs(t, "for", &wait)
		duration, err := time.ParseDuration(wait)
		if err != nil {
			t.Fatal(err)
		}
		s.wait(duration)
		return
	default:
		d.Fatalf(t, "unknown command %q", d.Cmd)
	}
	s.waiting = append(s.waiting, scripted{s.start(3, op), name, txn})
}

func (s *lockScript) report() string {
	var lines, waiting []string
	s.waiting = slices.DeleteFunc(s.waiting, func(r scripted) bool {
		if r.answers == 0 {
			waiting = append(waiting, r.name)
			return false
		}
		lines = append(lines, r.name+": "+s.describe(r))
		return true
	})
	lines, s.notices = append(lines, slices.Compact(s.notices)...), nil
	if len(waiting) > 0 {
		lines = append(lines, "waiting: "+strings.Join(waiting, ", "))
	}
	return strings.Join(lines, "\n")
}

func (s *lockScript) describe(r scripted) string {
	if r.err != nil {
		return r.err.Error()
	}
	switch m := r.m.(type) {
	case *pontoonpb.PrepareReply:
		if s.tokens[r.txn] = m.Token; m.Refused {
			return "refused: " + m.Reason
		}
		if len(m.Skipped) > 0 && m.Token == 0 {
			return fmt.Sprint("skipped all, waited: ", m.Waited)
		}
		if len(m.Skipped) > 0 {
			return fmt.Sprint("granted, skipped ", m.Skipped)
		}
		for _, rec := range m.Observations[0].Records {
			return fmt.Sprintf("granted, reads %s@%d", rec.Value, rec.Mod)
		}
		return "granted"
	case *pontoonpb.CommitReply:
		return fmt.Sprint("revision ", m.Revision)
	case *pb.PutResponse:
		return fmt.Sprint("revision ", m.Header.Revision)
	}
	return "ok"
}
