package multiraft

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// pontoonpb.RaftMessage.Message contains a raftpb.Message in its protobuf form, or one of this package's
// notes. A note begins with a zero byte. No protobuf message begins with one.

// noteKind is the kind of a note.
type noteKind byte

const (
	// noteSleep and noteAsleep are no longer sent.
	noteSleep noteKind = iota + 1
	noteAsleep
	// noteWake asks a replica to wake. A leader then sends heartbeats. The note also names the last entry
	// that its sender has applied: commit is its index, and logTerm its term.
	noteWake
	// noteGone tells a replica that it was removed from its group. commit is the size of the group's quorum.
	noteGone
	// noteAbsent answers a pre-vote for a replica that was never created on its node; see seed.go.
	noteAbsent
	// noteStamped is followed by an append that reaches an unproven entry; see early.go. commit is the
	// sequencer's term, and serial the placement replica that has to vouch for it. It is a note because a
	// release that does not know it drops the append. It would ignore a new field, and store the entry.
	noteStamped
	// noteResigned says that the leader has given up its term. serial is the replica that should campaign.
	noteResigned
	// noteNoSpace says that an append of a replay was dropped, so it goes only to leaders that know it; see replay.go.
	// commit is the index before its entries. serial bounds a snapshot that may replace the replay; 0: it is only queued.
	noteNoSpace
)

// note is a message between replicas that raft does not know.
type note struct {
	kind         noteKind
	from         uint64 // replica id
	term, commit uint64
	serial       uint64 // its meaning depends on the kind
}

// logTerm returns the term in a noteWake. It is encoded in place of the serial number.
func (n note) logTerm() uint64 { return n.serial }

func (n note) encode() []byte {
	b := make([]byte, 0, 2+4*binary.MaxVarintLen64)
	b = append(b, 0, byte(n.kind))
	b = binary.AppendUvarint(b, n.from)
	b = binary.AppendUvarint(b, n.term)
	b = binary.AppendUvarint(b, n.commit)
	return binary.AppendUvarint(b, n.serial)
}

var errMalformed = errors.New("malformed message")

func decodeNote(b []byte) (n note, err error) {
	n, _, err = cutNote(b)
	return n, err
}

// cutNote decodes the note at the start of b, and returns what follows it.
func cutNote(b []byte) (n note, rest []byte, err error) {
	if len(b) < 2 || b[0] != 0 {
		return n, nil, errMalformed
	}
	kind := noteKind(b[1])
	if kind < noteSleep || kind > noteNoSpace {
		return n, nil, errMalformed
	}
	n.kind = kind
	b = b[2:]
	for _, dst := range []*uint64{&n.from, &n.term, &n.commit, &n.serial} {
		v, size := binary.Uvarint(b)
		if size <= 0 {
			return n, nil, errMalformed
		}
		*dst, b = v, b[size:]
	}
	return n, b, nil
}

func isStamped(b []byte) bool { return len(b) > 1 && b[0] == 0 && b[1] == byte(noteStamped) }

// decodeStamped decodes a Raft message and its stamp. The stamp is zero if there is none.
func decodeStamped(b []byte) (m *raftpb.Message, stamp note, err error) {
	if isStamped(b) {
		if stamp, b, err = cutNote(b); err != nil {
			return nil, stamp, err
		}
	}
	m, err = decodeMessage(b)
	return m, stamp, err
}

func isNote(b []byte) bool { return len(b) > 0 && b[0] == 0 }

// These are the field numbers of raftpb.Message and raftpb.Entry that are encoded.
const (
	fieldType, fieldTo, fieldFrom, fieldTerm, fieldLogTerm protowire.Number = 1, 2, 3, 4, 5
	fieldIndex, fieldEntries, fieldCommit                  protowire.Number = 6, 7, 8
	fieldReject, fieldRejectHint, fieldContext             protowire.Number = 10, 11, 12

	entryType, entryTerm, entryIndex, entryData protowire.Number = 1, 2, 3, 4
)

// MessageSender returns the replica that has sent an encoded message, or 0 if the message does not tell. leads is set
// for plain appends and heartbeats. It does not allocate.
func MessageSender(b []byte) (from ids.ReplicaID, leads bool) {
	if isNote(b) {
		n, _ := decodeNote(b)
		return ids.ReplicaID(n.from), false
	}
	var head [fieldFrom + 1]uint64
	for num := fieldType; num <= fieldFrom; num++ {
		if len(b) == 0 || b[0] != byte(num)<<3 {
			return 0, false
		}
		v, n := protowire.ConsumeVarint(b[1:])
		if n < 0 {
			return 0, false
		}
		head[num], b = v, b[1+n:]
	}
	typ := raftpb.MessageType(head[fieldType])
	if typ == raftpb.MsgTransferLeader { // it names the future leader
		return 0, false
	}
	return ids.ReplicaID(head[fieldFrom]), typ == raftpb.MsgApp || typ == raftpb.MsgHeartbeat
}

// encodeMessage does what proto.Marshal does, for the messages that are sent between nodes. It needs one
// allocation and no reflection. transport/grpcnet/frame.go says what the codecs save.
func encodeMessage(m *raftpb.Message) []byte { return encodeMessageAfter(nil, m) }

// encodeMessageAfter returns a copy of prefix, followed by the encoded message.
func encodeMessageAfter(prefix []byte, m *raftpb.Message) []byte {
	size := len(prefix) + 9*11 + 3 + len(m.GetContext())
	for _, e := range m.GetEntries() {
		size += 4*11 + 8 + len(e.GetData())
	}
	b := append(make([]byte, 0, size), prefix...)
	b = appendField(b, fieldType, uint64(m.GetType()))
	b = appendField(b, fieldTo, m.GetTo())
	b = appendField(b, fieldFrom, m.GetFrom())
	b = appendField(b, fieldTerm, m.GetTerm())
	b = appendField(b, fieldLogTerm, m.GetLogTerm())
	b = appendField(b, fieldIndex, m.GetIndex())
	for _, e := range m.GetEntries() {
		b = appendEntry(b, e)
	}
	b = appendField(b, fieldCommit, m.GetCommit())
	if m.GetReject() {
		b = appendField(b, fieldReject, 1)
	}
	if m.GetReject() || m.GetRejectHint() > 0 {
		b = appendField(b, fieldRejectHint, m.GetRejectHint())
	}
	if c := m.GetContext(); len(c) > 0 {
		b = protowire.AppendTag(b, fieldContext, protowire.BytesType)
		b = protowire.AppendBytes(b, c)
	}
	return b
}

func appendField(b []byte, num protowire.Number, v uint64) []byte {
	b = append(b, byte(num)<<3) // varint type; all numbers are below 16
	return binary.AppendUvarint(b, v)
}

func appendEntry(b []byte, e *raftpb.Entry) []byte {
	term, index, data := e.GetTerm(), e.GetIndex(), e.GetData()
	size := 2 + 1 + protowire.SizeVarint(term) + 1 + protowire.SizeVarint(index)
	if len(data) > 0 {
		size += 1 + protowire.SizeBytes(len(data))
	}
	b = protowire.AppendTag(b, fieldEntries, protowire.BytesType)
	b = binary.AppendUvarint(b, uint64(size))
	b = appendField(b, entryType, uint64(e.GetType()))
	b = appendField(b, entryTerm, term)
	b = appendField(b, entryIndex, index)
	if len(data) > 0 {
		b = protowire.AppendTag(b, entryData, protowire.BytesType)
		b = protowire.AppendBytes(b, data)
	}
	return b
}

// wireMessage keeps a message and the numbers it points to in one allocation.
type wireMessage struct {
	raftpb.Message
	typ                                          raftpb.MessageType
	to, from, term, logTerm, index, commit, hint uint64
	reject                                       bool
}

// wireEntry does the same for an entry.
type wireEntry struct {
	raftpb.Entry
	typ         raftpb.EntryType
	term, index uint64
}

// decodeMessage decodes a message from another node. The entries' data aliases b. It refuses messages that no
// replica sends: local ones, forwarded requests, and entries out of order.
func decodeMessage(b []byte) (*raftpb.Message, error) {
	w := new(wireMessage)
	entries := countEntries(b)
	slots := make([]wireEntry, 0, entries)
	for len(b) > 0 {
		num, typ, n := protowire.ConsumeTag(b)
		if n < 0 {
			return nil, errMalformed
		}
		b = b[n:]
		switch typ {
		case protowire.VarintType:
			v, n := protowire.ConsumeVarint(b)
			if n < 0 {
				return nil, errMalformed
			}
			b = b[n:]
			w.set(num, v)
		case protowire.BytesType:
			v, n := protowire.ConsumeBytes(b)
			if n < 0 {
				return nil, errMalformed
			}
			b = b[n:]
			switch num {
			case fieldEntries:
				if len(slots) == cap(slots) {
					return nil, errMalformed
				}
				slots = slots[:len(slots)+1]
				if err := slots[len(slots)-1].decode(v); err != nil {
					return nil, err
				}
			case fieldContext:
				w.Context = v
			}
		default:
			return nil, errMalformed
		}
	}
	w.Type, w.To, w.From, w.Term = &w.typ, &w.to, &w.from, &w.term
	w.LogTerm, w.Index, w.Commit = &w.logTerm, &w.index, &w.commit
	if w.reject {
		w.Reject = &w.reject
	}
	if w.reject || w.hint > 0 {
		w.RejectHint = &w.hint
	}
	if len(slots) > 0 {
		w.Entries = make([]*raftpb.Entry, len(slots))
		for i := range slots {
			w.Entries[i] = slots[i].link()
		}
	}
	return &w.Message, checkMessage(&w.Message)
}

func (w *wireMessage) set(num protowire.Number, v uint64) {
	switch num {
	case fieldType:
		w.typ = raftpb.MessageType(v)
	case fieldTo:
		w.to = v
	case fieldFrom:
		w.from = v
	case fieldTerm:
		w.term = v
	case fieldLogTerm:
		w.logTerm = v
	case fieldIndex:
		w.index = v
	case fieldCommit:
		w.commit = v
	case fieldReject:
		w.reject = v != 0
	case fieldRejectHint:
		w.hint = v
	}
}

// countEntries counts the entries of a message, so that they need only one allocation. It stops at the first
// error, which decodeMessage then reports.
func countEntries(b []byte) (count int) {
	for len(b) > 0 {
		num, typ, n := protowire.ConsumeTag(b)
		if n < 0 {
			return count
		}
		m := protowire.ConsumeFieldValue(num, typ, b[n:])
		if m < 0 {
			return count
		}
		if num == fieldEntries {
			count++
		}
		b = b[n+m:]
	}
	return count
}

func (e *wireEntry) decode(b []byte) error {
	for len(b) > 0 {
		num, typ, n := protowire.ConsumeTag(b)
		if n < 0 {
			return errMalformed
		}
		b = b[n:]
		switch typ {
		case protowire.VarintType:
			v, n := protowire.ConsumeVarint(b)
			if n < 0 {
				return errMalformed
			}
			b = b[n:]
			switch num {
			case entryType:
				e.typ = raftpb.EntryType(v)
			case entryTerm:
				e.term = v
			case entryIndex:
				e.index = v
			}
		case protowire.BytesType:
			v, n := protowire.ConsumeBytes(b)
			if n < 0 {
				return errMalformed
			}
			b = b[n:]
			if num == entryData {
				e.Data = v[:len(v):len(v)]
			}
		default:
			return errMalformed
		}
	}
	return nil
}

// link points the message's fields to the numbers beside it. The entry must not move afterwards.
func (e *wireEntry) link() *raftpb.Entry {
	e.Type, e.Term, e.Index = &e.typ, &e.term, &e.index
	return &e.Entry
}

// checkMessage refuses messages that would make the raft library panic, or that break this package's rules.
// Nodes never send each other read index requests or answers, because the leader asks itself. They forward no
// proposals. Snapshots are sent by calls.
func checkMessage(m *raftpb.Message) error {
	switch m.GetType() {
	case raftpb.MsgApp, raftpb.MsgAppResp, raftpb.MsgVote, raftpb.MsgVoteResp, raftpb.MsgPreVote, raftpb.MsgPreVoteResp,
		raftpb.MsgHeartbeat, raftpb.MsgHeartbeatResp, raftpb.MsgTimeoutNow:
		if m.GetTerm() == 0 {
			return fmt.Errorf("%w: %v without a term", errMalformed, m.GetType())
		}
	case raftpb.MsgTransferLeader: // a follower forwards it; it has no term
	default:
		return fmt.Errorf("%w: type %v", errMalformed, m.GetType())
	}
	if m.GetFrom() == raft.None || raft.IsLocalMsgTarget(m.GetFrom()) {
		return fmt.Errorf("%w: from %d", errMalformed, m.GetFrom())
	}
	if len(m.GetContext()) > 0 && m.GetType() == raftpb.MsgHeartbeatResp && len(m.GetContext()) != 8 {
		return fmt.Errorf("%w: context of %d bytes", errMalformed, len(m.GetContext()))
	}
	if len(m.GetEntries()) > 0 && m.GetType() != raftpb.MsgApp {
		return fmt.Errorf("%w: entries in %v", errMalformed, m.GetType())
	}
	term := m.GetLogTerm()
	for i, e := range m.GetEntries() {
		if e.GetIndex() != m.GetIndex()+1+uint64(i) || e.GetTerm() < term || e.GetTerm() > m.GetTerm() {
			return fmt.Errorf("%w: entry (%d, %d) out of order", errMalformed, e.GetTerm(), e.GetIndex())
		}
		term = e.GetTerm()
	}
	return nil
}

func newHardState(term, vote, commit uint64) *raftpb.HardState {
	return &raftpb.HardState{Term: new(term), Vote: new(vote), Commit: new(commit)}
}
