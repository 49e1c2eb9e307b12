// Package book is the former name of package catalog.
//
// Deprecated: use package catalog.
package book

import (
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Aliases of the types in package catalog.
type (
	Book      = catalog.Catalog
	Bootstrap = catalog.Bootstrap
	Job       = catalog.Job
	Loader    = catalog.Loader
	Node      = catalog.Node
	Record    = catalog.Record
	Result    = catalog.Result
)

// Aliases of the constants in package catalog.
const (
	JobMove = catalog.JobMove
	NoFloor = catalog.NoFloor
)

// New calls catalog.New.
func New(b Bootstrap) *Book { return catalog.New(b) }

// NewLoader calls catalog.NewLoader.
func NewLoader() *Loader { return catalog.NewLoader() }

// SaysRemoved calls catalog.SaysRemoved.
func SaysRemoved(refusal string) bool { return catalog.SaysRemoved(refusal) }

// DiskError calls catalog.DiskError.
func DiskError(id ids.NodeID, name string, known, came uint64) error {
	return catalog.DiskError(id, name, known, came)
}

// EncodeSequencer calls catalog.EncodeSequencer.
func EncodeSequencer(c sequencer.Command) *pontoonpb.PlacementCommand {
	return catalog.EncodeSequencer(c)
}

// SequencerCommand calls catalog.SequencerCommand.
func SequencerCommand(c *pontoonpb.PlacementCommand) (cmd sequencer.Command, ok bool) {
	return catalog.SequencerCommand(c)
}

// NodeToProto calls catalog.NodeToProto.
func NodeToProto(n Node) *pontoonpb.NodeRecord { return catalog.NodeToProto(n) }

// NodeFromProto calls catalog.NodeFromProto.
func NodeFromProto(m *pontoonpb.NodeRecord) Node { return catalog.NodeFromProto(m) }

// JobToProto calls catalog.JobToProto.
func JobToProto(j Job) *pontoonpb.JobRecord { return catalog.JobToProto(j) }

// JobFromProto calls catalog.JobFromProto.
func JobFromProto(m *pontoonpb.JobRecord) Job { return catalog.JobFromProto(m) }
