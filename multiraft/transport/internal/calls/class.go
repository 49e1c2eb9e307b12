package calls

import "github.com/pontoon-kv/pontoon/multiraft/transport"

// Class is a class of traffic. Classes do not wait for each other, and there is no order between them.
type Class uint8

// These are the classes. Hellos contain their numbers.
const (
	Raft  Class = iota // Raft messages
	Calls              // calls that a client waits for
	Bulk               // snapshots and feeds
	NumClasses
)

func (c Class) String() string { return [...]string{"raft", "calls", "bulk", "?"}[min(c, NumClasses)] }

// ClassOf returns the class of a method's calls.
func ClassOf(m transport.Method) Class {
	switch m {
	case transport.MethodSnapshot, transport.MethodFeed, transport.MethodBackup, transport.MethodAuditFiles, transport.MethodRelayBulk:
		return Bulk
	}
	return Calls
}
