package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ListRequest selects one page of one directory level.
type ListRequest struct {
	Prefix    string
	Separator string // "/" if empty
	From      string // the first key or directory to consider, such as Page.Next; it must begin with Prefix
	Limit     int    // of entries: 100 if 0, and at most 500
	Revision  int64  // to read, such as Page.Revision; the current one if 0
}

// Page is a part of a directory level, in key order.
type Page struct {
	Entries  []Entry
	Next     string // where the next page begins; empty on the last one
	Revision int64  // at which the entries were read
}

// Entry is a key, or a directory: all keys that are equal up to their first separator after the prefix.
type Entry struct {
	Key         string // with the prefix; that of a directory ends with the separator
	Directory   bool
	ValueSize   int64 // 0 for a directory
	ModRevision int64 // 0 for a directory
}

// ErrListUnsupported means that the server is etcd, or Pontoon 0.9.0 or earlier.
var ErrListUnsupported = errors.New("pontoon: listing directories requires Pontoon 0.10.0 or later")

// List returns the keys and directories directly under a prefix, in one request whose cost does not depend on the keys
// inside the directories. conn is the ActiveConnection of an etcd client, whose user must be able to read the whole prefix.
// Other errors than ErrListUnsupported are those of a Get, such as rpctypes.ErrCompacted.
func List(ctx context.Context, conn grpc.ClientConnInterface, r ListRequest) (*Page, error) {
	if r.Limit < 0 {
		return nil, fmt.Errorf("pontoon: invalid limit %d: expected 0 or more", r.Limit)
	}
	req := &callspb.KeysRequest{
		Prefix: []byte(r.Prefix), Separator: []byte(cmp.Or(r.Separator, "/")), After: []byte(r.From),
		Limit: uint32(min(r.Limit, math.MaxInt32)), Revision: r.Revision, SkipEstimates: true,
	}
	resp := &callspb.KeysResponse{}
	err := conn.Invoke(ctx, "/pontoonpb.Admin/Keys", req, resp, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	ignoredFields := err == nil && !bytes.Equal(resp.Separator, req.Separator)
	switch {
	case ignoredFields, status.Code(err) == codes.Unimplemented:
		return nil, ErrListUnsupported
	case err != nil:
		return nil, cmp.Or(ctx.Err(), rpctypes.Error(err))
	}
	page := &Page{Next: string(resp.Next), Revision: resp.Revision}
	for _, c := range resp.Children {
		page.Entries = append(page.Entries, Entry{Key: string(c.Key), Directory: c.Directory, ValueSize: c.Bytes, ModRevision: c.ModRevision})
	}
	return page, nil
}
