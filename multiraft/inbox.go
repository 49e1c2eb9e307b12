package multiraft

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// inboxBytesMax bounds the bytes of the messages that wait for a group, and inboxCountMax their number.
// Messages beyond that are dropped, and raft sends them again. Both bounds are several times what a leader
// has under way to one follower.
const (
	inboxBytesMax = 16 << 20
	inboxCountMax = 4096
)

// inbox holds events for a group from other goroutines, and schedules the group's turns. Its address identifies the
// group to parts that only send it events.
type inbox struct {
	push     func()        // adds the group to the run queue
	state    atomic.Uint32 // pending events, and whether the group is queued or held; see scheduler.go
	removing atomic.Bool   // Host.Remove was called

	mu struct {
		sync.Mutex
		messages []inMessage
		bytes    int
		done     []completion
		commands []command
		// committed is the greatest entry of Group.NoteCommitted. It is never cleared, because the log may still lack it.
		committed storage.EntryID
		awaited   awaited // set by the worker after its last turn
		closed    bool
	}
}

// inMessage is a message from another replica, still encoded.
type inMessage struct {
	from    ids.NodeID
	payload []byte
}

// completion reports that an append is durable, or did not need to be.
type completion struct {
	responses []*raftpb.Message // to this replica
	installed *incomingSnapshot // if the append was a snapshot, which is in the engine now
	err       error
}

type commandKind uint8

const (
	commandCampaign commandKind = iota + 1
	commandTransfer
	commandYield // transfer the leadership, because this node's disk hangs
	commandWake
	commandProbe      // show the other replicas that this one is here
	commandAdmitted   // the replica's election may start
	commandCommitted  // an entry is known to be committed
	commandLeaderDead // the leader's node died or restarted
	commandSnapshot   // step a received snapshot
	commandReport     // the outcome of a snapshot that was sent
)

// command is a command from another goroutine to a group.
type command struct {
	kind     commandKind
	replica  ids.ReplicaID
	node     ids.NodeID
	delay    int // ticks
	entry    storage.EntryID
	snapshot *incomingSnapshot
	flight   *snapshot.Flight
	err      error
}

// enqueue passes a command to the group.
func (b *inbox) enqueue(c command) {
	if b.addCommand(c) {
		b.raise(evInbox)
	} else if c.snapshot != nil {
		c.snapshot.reject(errRemoved)
	}
}

// complete passes a completed append to the group. A removal waits for the last one, so it always needs a turn.
func (b *inbox) complete(c completion) {
	if b.addCompletion(c) || b.removing.Load() {
		b.raise(evInbox)
	}
}

// addMessage adds a message. ok is false if the inbox is full. turn means that the group needs a turn for it.
func (b *inbox) addMessage(m inMessage) (turn, ok bool) {
	typ, at, plain := plainAnswer(m.payload)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.closed || len(b.mu.messages) >= inboxCountMax || b.mu.bytes+len(m.payload) > inboxBytesMax {
		return false, false
	}
	b.mu.messages = append(b.mu.messages, m)
	b.mu.bytes += len(m.payload)
	return !plain || b.mu.awaited.answered(typ, at), true
}

// addCompletion adds a completed append, and reports whether the group needs a turn for it.
func (b *inbox) addCompletion(c completion) (turn bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.done = append(b.mu.done, c)
	return b.mu.awaited.completed(&c)
}

// noteCommitted records a committed entry, and reports whether it is news.
func (b *inbox) noteCommitted(at storage.EntryID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at.Index <= b.mu.committed.Index {
		return false
	}
	b.mu.committed = at
	return true
}

// await sets which events need a turn, until the next turn begins.
func (b *inbox) await(a awaited) {
	b.mu.Lock()
	b.mu.awaited = a
	b.mu.Unlock()
}

// addCommand adds a command, unless the same one already waits. It returns false if the inbox is closed.
func (b *inbox) addCommand(c command) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.closed {
		return false
	}
	if c.kind <= commandLeaderDead && slices.ContainsFunc(b.mu.commands, func(w command) bool {
		return w.kind == c.kind && w.replica == c.replica && w.node == c.node && w.entry == c.entry
	}) {
		return true
	}
	b.mu.commands = append(b.mu.commands, c)
	return true
}

// close makes the inbox refuse messages.
func (b *inbox) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = true
	b.mu.messages, b.mu.done, b.mu.commands = nil, nil, nil
}

func (b *inbox) closed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.closed
}

// turnInput is the content of the inbox that a turn handles.
type turnInput struct {
	messages  []inMessage
	done      []completion
	commands  []command
	committed storage.EntryID
}

func (b *inbox) take() (m turnInput) {
	b.mu.Lock()
	defer b.mu.Unlock()
	m = turnInput{b.mu.messages, b.mu.done, b.mu.commands, b.mu.committed}
	b.mu.messages, b.mu.done, b.mu.commands, b.mu.bytes = nil, nil, nil, 0
	b.mu.awaited = awaited{}
	return m
}
