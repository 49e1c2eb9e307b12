package quiesce

import "go.etcd.io/raft/v3/raftpb"

// acceptsNotices announces that a replica accepts sleep notices. It is the Commit field of a response, which Raft does
// not use. A host that responds for an absent replica leaves it out. A leader does not sleep while a live follower
// lacks it.
const acceptsNotices = 1

func isResponse(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgAppResp || m.GetType() == raftpb.MsgHeartbeatResp
}

// Announce adds the announcement to a message if it is a response.
func Announce(m *raftpb.Message) *raftpb.Message {
	if isResponse(m) {
		m.Commit = new(uint64(acceptsNotices))
	}
	return m
}
