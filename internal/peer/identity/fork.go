package identity

import "github.com/pontoon-kv/pontoon/proto/ids"

// CopiedIn returns the Config.Incarnation of the start during or after which a directory was copied, if it is Behind
// another one. Its later starts have run on the copy.
func (d Disk) CopiedIn(node ids.NodeID, other Disk) (incarnation uint64) {
	mark := other.memory.Marks[uint64(node)]
	for _, start := range d.history.Starts {
		if start.Number < mark.GetNumber() || start.Process == mark.GetProcess() {
			incarnation = start.Number
		}
	}
	return incarnation
}

// CopiedRunning reports whether a directory that is Behind another one was copied during the very start that the other
// remembers. Otherwise the original has restarted since.
func (d Disk) CopiedRunning(node ids.NodeID, other Disk) bool {
	mark := other.memory.Marks[uint64(node)]
	for _, start := range d.history.Starts {
		if start.Process == mark.GetProcess() {
			return true
		}
	}
	return false
}
