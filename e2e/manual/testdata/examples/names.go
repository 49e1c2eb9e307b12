package main

import (
	"context"
	"io"
	"net"

	"github.com/pontoon-kv/pontoon/client"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/fsm"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// This file uses each Go name that the manual mentions, with its type. If it does not compile, users' programs break.

// embedding.md
var (
	embedded *node.Node
	config   node.Config

	_ func() node.Config                    = node.Default
	_ func(node.Config) (*node.Node, error) = node.New
	_ func(context.Context) error           = embedded.Start
	_ func() <-chan struct{}                = embedded.Ready
	_ func() <-chan error                   = embedded.Err
	_ func() error                          = embedded.Close

	_ = []error{node.ErrRemoved, node.ErrFenced}

	_ bool           = config.WaitWhenFenced
	_ []node.Member  = config.InitialCluster
	_ []string       = config.Join
	_ []net.Listener = config.ClientListeners
	_ []net.Listener = config.PeerListeners
	_ *zap.Logger    = config.Logger
	_ int64          = config.CacheBytes
	_ uint64         = config.MemTableBytes
)

// go-client-option.md
var (
	_ []grpc.DialOption = client.Options()
	_                   = codes.Unavailable

	listing client.ListRequest
	page    client.Page
	entry   client.Entry

	_ func(context.Context, grpc.ClientConnInterface, client.ListRequest) (*client.Page, error) = client.List

	_ error          = client.ErrListUnsupported
	_ []client.Entry = page.Entries
	_ bool           = entry.Directory
	_ int            = listing.Limit
	_                = []string{listing.Prefix, listing.Separator, listing.From, page.Next, entry.Key}
	_                = []int64{listing.Revision, page.Revision, entry.ValueSize, entry.ModRevision}
)

// raft-library.md
var (
	library *fsm.Node
	options fsm.Config

	_ func(fsm.Config) (*fsm.Node, error)                          = fsm.Open
	_ func(fsm.GroupID, []fsm.NodeID) error                        = library.CreateGroup
	_ func(context.Context, fsm.GroupID, []byte) (any, error)      = library.Propose
	_ func(context.Context, fsm.GroupID) (fsm.StateMachine, error) = library.ReadBarrier
	_ func(context.Context, fsm.GroupID, fsm.NodeID) error         = library.AddReplica
	_ func(context.Context, fsm.GroupID, fsm.NodeID) error         = library.RemoveReplica
	_ func(context.Context, fsm.GroupID, fsm.NodeID) error         = library.TransferLeader
	_ func(fsm.GroupID) error                                      = library.DiscardReplica
	_ func(context.Context, fsm.GroupID, io.Writer) error          = library.Backup
	_ func(fsm.GroupID, []fsm.NodeID, io.Reader) error             = library.RestoreGroup
	_ func(context.Context, fsm.GroupID) error                     = library.RecoverGroup
	_ func(fsm.GroupID) (fsm.Status, error)                        = library.Status
	_ func() []fsm.GroupID                                         = library.Groups
	_ func() error                                                 = library.Close

	_ func(fsm.StateMachine, []byte) any                         = fsm.StateMachine.Apply
	_ func(fsm.StateMachine, io.Writer) error                    = fsm.StateMachine.Snapshot
	_ func(fsm.StateMachine, io.Reader) error                    = fsm.StateMachine.Restore
	_ func(fsm.IndexedStateMachine, uint64, []byte) (any, error) = fsm.IndexedStateMachine.ApplyAt

	_ func(fsm.NodeID) string = options.Resolve
	_ func(error)             = options.OnFatal
	_ func(fsm.GroupID)       = options.OnErase

	_ fsm.NodeID = fsm.NotLeaderError{}.Leader

	_ = []error{
		&fsm.NotLeaderError{}, fsm.ErrNoReplica, fsm.ErrClosed, fsm.ErrBusy, fsm.ErrStopped, fsm.ErrUnconfirmed,
		fsm.ErrFenced, fsm.ErrOutcomeUnknown, fsm.ErrStaleDirectory,
	}
)
