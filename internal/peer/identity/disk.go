package identity

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

const (
	// historyName is the node value with the pontoonpb.DiskHistory.
	historyName = "starts"
	// startsKept limits the history. Only starts that became active count, so a crash loop evicts nothing.
	startsKept = 64
)

// Engine has the parts of a storage engine that the check uses.
type Engine struct {
	Values
	Progress Progress
}

// Values is implemented by *storage.Engine.
type Values interface {
	GetNodeValue(name string) ([]byte, bool, error)
	SetNodeValue(name string, value []byte) error
}

// Progress is implemented by *storage.Progress.
type Progress interface {
	Opened() uint64
	Synced() uint64
	SavePeers([]byte) error
	LoadPeers() ([][]byte, error)
}

// Disk is what a data directory knows of its own starts and of its peers. Marks are shared, and never modified.
type Disk struct {
	history *pontoonpb.DiskHistory
	memory  *pontoonpb.PeerMarks
}

// Read loads the state of a directory whose engines were just opened. The first engine stores it.
func Read(engines ...Engine) (Disk, error) {
	d := Disk{&pontoonpb.DiskHistory{}, &pontoonpb.PeerMarks{}}
	stored, _, err := engines[0].GetNodeValue(historyName)
	if err != nil {
		return d, err
	}
	if err := proto.Unmarshal(stored, d.history); err != nil {
		return d, fmt.Errorf("failed to decode the history of starts: %w", err)
	}
	if start := last(d.history.Starts); start != nil {
		for i, e := range engines {
			if i == len(start.Positions) {
				start.Positions = append(start.Positions, e.Progress.Opened())
			}
			start.Positions[i] = min(start.Positions[i], e.Progress.Opened()) // one engine may have been restored alone
		}
	}
	copies, err := engines[0].Progress.LoadPeers()
	for _, data := range copies {
		peers := &pontoonpb.PeerMarks{}
		if err := proto.Unmarshal(data, peers); err != nil {
			return d, fmt.Errorf("failed to decode the marks of peers: %w", err)
		}
		if peers.Version > d.memory.Version {
			d.memory = peers
		}
	}
	if d.memory.Marks == nil {
		d.memory.Marks = map[uint64]*pontoonpb.DiskMark{}
	}
	return d, err
}

// Reset erases the state, for a copy of a directory that never meets its cluster again.
func Reset(e Engine) error {
	if err := e.Progress.SavePeers(nil); err != nil {
		return err
	}
	return e.SetNodeValue(historyName, nil)
}

// Refused reports whether a peer has refused the directory.
func (d Disk) Refused() bool { return d.history.RefusedBy != 0 }

// LastStart returns the Config.Incarnation of the last process that became active, or 0.
func (d Disk) LastStart() uint64 { return last(d.history.Starts).GetNumber() }

// Behind reports whether the directory, which has the given node and disk IDs, is older than another one remembers.
func (d Disk) Behind(node ids.NodeID, disk uint64, other Disk) bool {
	return !descends(disk, d.history.Starts, other.memory.Marks[uint64(node)])
}

// descends reports whether a disk with this history has everything that it had at a mark, which may be nil. A mark of
// another disk says nothing: whether a member may have a new disk is up to the transport's CheckPeer.
func descends(disk uint64, history []*pontoonpb.DiskMark, mark *pontoonpb.DiskMark) bool {
	if mark == nil || mark.Disk != disk {
		return true
	}
	if len(history) >= startsKept && mark.Number < history[0].Number {
		return true // the peer was away for longer than the history reaches
	}
	return slices.ContainsFunc(history, func(start *pontoonpb.DiskMark) bool { return reaches(start, mark) })
}

// reaches reports whether two marks are of the same start, and the first is at least as far as the second.
func reaches(start, mark *pontoonpb.DiskMark) bool {
	return start.GetProcess() == mark.GetProcess() &&
		slices.EqualFunc(start.GetPositions(), mark.GetPositions(), func(have, want uint64) bool { return have >= want })
}

func last(history []*pontoonpb.DiskMark) *pontoonpb.DiskMark {
	if len(history) == 0 {
		return nil
	}
	return history[len(history)-1]
}

func encode(m proto.Message) []byte {
	data, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m) // its strings are valid UTF-8
	return data
}
