package grpcnet

import (
	"runtime/debug"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// protocol is the number in this release's hellos. Raise it in each release that changes what nodes send one another,
// so that a later one can reject it. A greater number is accepted: the newer node decides.
const protocol = 3

// unsupported lists the releases whose hellos differ from those of 0.3.0 only in the version.
var unsupported = []struct{ version, commit string }{{"0.1.0-dev", "9a48ee3"}, {"0.2.0", "daeb9e6"}}

// isCommand reports whether this program is the pontoon command, rather than one that embeds Pontoon.
func isCommand() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && info.Path == "github.com/pontoon-kv/pontoon/cmd/pontoon"
}

// checkRelease rejects a peer that is older than 0.3.0.
//
// Such releases act on the text of a rejection, so it must contain none of the phrases of package rejection.
func (t *Transport) checkRelease(h *pontoonpb.Hello) error {
	if h.GetProtocol() > 0 || h.GetPlainFrames() && !t.namesUnsupported(h.GetVersion()) {
		return nil
	}
	return rejection.Errorf(rejection.Other, "node %v runs a release older than 0.3.0, which node %v does not support: "+
		"upgrade all nodes through each release to 0.3.0 and run `pontoon cluster finish-upgrade` first, "+
		"or stop all nodes and start them on the new release", ids.NodeID(h.GetNodeId()), t.cfg.Self)
}

// namesUnsupported reports whether a peer's version is that of an unsupported release. The peers of a program that
// embeds Pontoon report that program's versions, which can be anything. So there, only a release's commit counts.
func (t *Transport) namesUnsupported(peer string) bool {
	version, commit, _ := strings.Cut(peer, "+")
	for _, r := range unsupported {
		if version == r.version && (t.command || strings.HasPrefix(commit, r.commit)) {
			return true
		}
	}
	return false
}
