// Package bulk restores keys of a backup into a running cluster. Compare finds the differences, and
// Changes.Apply makes them, except where a key was changed in between.
//
// This writes new revisions. Clients see changes like those of any other client.
package bulk

import (
	"bytes"
	"context"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Counts says how many keys differ, and how.
type Counts struct {
	Create int64 // keys that the cluster lacks
	Set    int64 // keys with another value
	Delete int64 // keys that the backup lacks
	Same   int64
	// Leased keys are left alone: such as locks, whose owner has gone.
	Leased int64
}

// Changes are the differences between a backup and the cluster. They are in a temporary file.
type Changes struct {
	Counts
	Revision ids.Revision // of the cluster when it was compared
	First    []string     // describes the first changes
	spool    spool
}

// firstMax is how many changes are described.
const firstMax = 10

// Compare compares the keys of a span, which are the user's, with those of the cluster. The caller closes the
// result.
func Compare(
	ctx context.Context, kv pb.KVClient, a *archive.Archive, p *archive.Point, span ids.Span,
) (_ *Changes, err error) {
	c := &Changes{}
	if err := c.spool.open(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.Close()
		}
	}()
	live := pages{ctx: ctx, kv: kv, next: ids.EtcdKey(span.Start), end: endOf(span), limit: firstPage}
	if err := live.load(); err != nil {
		return nil, err
	}
	c.Revision = ids.Revision(live.revision)
	var failed error
	err = a.History(ctx, p, span, p.Revision, func(ev *kvevent.Event) bool {
		failed = c.compare(&live, ev)
		return failed == nil
	})
	if err == nil {
		err = failed
	}
	for err == nil && live.head() != nil { // behind the last key of the backup
		if err = c.extra(live.head()); err == nil {
			err = live.skip()
		}
	}
	if err != nil {
		return nil, err
	}
	return c, c.spool.flush()
}

// endOf returns the range_end of an etcd request.
func endOf(span ids.Span) []byte {
	if bytes.Equal(span.End, ids.UserSpace.End) {
		return []byte{0}
	}
	return ids.EtcdKey(span.End)
}

// compare compares a key of the backup with the cluster, and all keys of the cluster before it.
func (c *Changes) compare(live *pages, ev *kvevent.Event) error {
	key := ids.EtcdKey(ev.Key)
	if ev.Tombstone {
		return nil // it was deleted at this very revision
	}
	for live.head() != nil && bytes.Compare(live.head().Key, key) < 0 {
		if err := c.extra(live.head()); err != nil {
			return err
		}
		if err := live.skip(); err != nil {
			return err
		}
	}
	now := live.head()
	if now == nil || !bytes.Equal(now.Key, key) {
		return c.differ(nil, key, ev)
	}
	if err := c.differ(now, key, ev); err != nil {
		return err
	}
	return live.skip()
}

// differ compares a key of the backup with that of the cluster, which is nil if there is none.
func (c *Changes) differ(now *mvccpb.KeyValue, key []byte, ev *kvevent.Event) error {
	switch {
	case ev.Lease != 0, now != nil && now.Lease != 0:
		c.Leased++
	case now == nil:
		c.Create++
		return c.add(change{key: key, value: ev.Value}, "create")
	case bytes.Equal(now.Value, ev.Value):
		c.Same++
	default:
		c.Set++
		return c.add(change{key: key, value: ev.Value, guard: now.ModRevision}, "set back")
	}
	return nil
}

// extra takes a key that the backup lacks.
func (c *Changes) extra(kv *mvccpb.KeyValue) error {
	if kv.Lease != 0 {
		c.Leased++
		return nil
	}
	c.Delete++
	return c.add(change{key: kv.Key, guard: kv.ModRevision, del: true}, "delete")
}

func (c *Changes) add(ch change, what string) error {
	if len(c.First) < firstMax {
		c.First = append(c.First, what+" "+ids.KeyString(ids.UserKey(ch.key)))
	}
	return c.spool.add(ch)
}

// Close removes the changes.
func (c *Changes) Close() { c.spool.close() }

const (
	firstPage = 64
	pageMax   = 1 << 16
	// pageBytes is about how much is read of the cluster at once. With each page, the cluster counts all keys
	// that are left. So small pages would take long.
	pageBytes = 16 << 20
)

// pages reads keys of the cluster in order, as of one revision until that is compacted.
type pages struct {
	ctx      context.Context
	kv       pb.KVClient
	next     []byte // where the next page begins; nil: there is none
	end      []byte
	limit    int64
	revision int64
	kvs      []*mvccpb.KeyValue
}

// head returns the next key, or nil behind the last one.
func (p *pages) head() *mvccpb.KeyValue {
	if len(p.kvs) == 0 {
		return nil
	}
	return p.kvs[0]
}

func (p *pages) skip() error {
	p.kvs = p.kvs[1:]
	return p.load()
}

// load gets a page if there is nothing left of the last one.
func (p *pages) load() error {
	if len(p.kvs) > 0 || p.next == nil {
		return nil
	}
	r, err := p.fetch()
	if err != nil {
		return err
	}
	if p.revision == 0 {
		p.revision = r.Header.Revision
	}
	p.kvs, p.next = r.Kvs, nil
	if r.More && len(r.Kvs) > 0 {
		p.next = append(bytes.Clone(r.Kvs[len(r.Kvs)-1].Key), 0)
	}
	size := 0
	for _, kv := range r.Kvs {
		size += len(kv.Key) + len(kv.Value)
	}
	if size > pageBytes {
		p.limit = max(p.limit/2, 1)
	} else {
		p.limit = min(p.limit*2, pageMax)
	}
	return nil
}

// fetch reads the next page. It retries, with fewer keys, while the node is busy or lacks the memory.
func (p *pages) fetch() (*pb.RangeResponse, error) {
	start := p.next
	if len(start) == 0 {
		start = []byte{0} // etcd's first key
	}
	for began := time.Now(); ; {
		r, err := p.kv.Range(p.ctx, &pb.RangeRequest{
			Key: start, RangeEnd: p.end, Limit: p.limit, Revision: p.revision,
		}, grpc.MaxCallRecvMsgSize(math.MaxInt32)) // the limit follows the size of values, but only later
		switch {
		case is(err, rpctypes.ErrGRPCCompacted) && p.revision != 0:
			p.revision = 0 // safe, because each change is guarded by its key's own revision
		case is(err, rpctypes.ErrGRPCRequestTooManyRequests) && time.Since(began) < throttleMax:
			if p.limit = max(p.limit/2, 1); !clock.Sleep(p.ctx, throttlePause) {
				return nil, p.ctx.Err()
			}
		case status.Code(err) == codes.ResourceExhausted && p.limit > 1:
			p.limit = max(p.limit/4, 1)
		default:
			return r, err
		}
	}
}
