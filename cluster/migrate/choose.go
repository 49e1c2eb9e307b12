package migrate

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

type (
	state  = pontoonpb.EtcdState
	member = pontoonpb.EtcdMember
)

func stateOf(d *etcddir.Dir) *state {
	h := d.Header()
	return &state{
		ClusterId: d.Cluster, MemberId: d.Self, Term: d.Term, Index: d.Index, Revision: int64(h.Revision), Digest: h.ID[:],
		Commit: d.Commit, Members: membersOf(d.Members),
	}
}

func membersOf(list []etcddir.Member) (out []*member) {
	for _, m := range list {
		out = append(out, &member{Id: m.ID, Name: m.Name, PeerUrls: m.PeerURLs, Learner: m.Learner})
	}
	return out
}

func find(s *state, id uint64) *member {
	if i := slices.IndexFunc(s.GetMembers(), func(m *member) bool { return m.Id == id }); i >= 0 {
		return s.Members[i]
	}
	return nil
}

func label(m *member) string { return cmp.Or(m.GetName(), fmt.Sprintf("%x", m.GetId())) }

// compareLogs orders logs as a Raft election does.
func compareLogs(a, b *state) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

func identical(a, b *state) bool {
	return compareLogs(a, b) == 0 && bytes.Equal(a.Digest, b.Digest) &&
		slices.EqualFunc(a.Members, b.Members, func(x, y *member) bool { return proto.Equal(x, y) })
}

// choose returns the state to migrate, given the offers by member ID. It is nil while offers are missing. An error
// means that the offers contradict each other.
func choose(offers map[uint64]*state) (*state, error) {
	ids := slices.Sorted(maps.Keys(offers))
	for i, a := range ids {
		for _, b := range ids[i+1:] {
			if err := contradiction(offers[a], offers[b]); err != nil {
				return nil, err
			}
		}
	}
	chosen, err := elect(offers)
	for _, id := range ids {
		if o := offers[id]; chosen != nil && lacks(chosen, o) {
			return nil, fmt.Errorf("member %s has committed entries that %s lacks, as after --force-new-cluster; "+
				"stop the members that no longer belong to the cluster, and move their member/ away",
				label(find(o, id)), label(find(chosen, chosen.MemberId)))
		}
	}
	return chosen, err
}

// lacks reports whether a log certainly lacks an entry that another member knows to be committed.
func lacks(s, other *state) bool {
	return other.Commit > s.Index || other.Commit == other.Index && other.Term > s.Term
}

// contradiction returns an error if two members have the same log, but not the same state.
func contradiction(a, b *state) error {
	sameRole := func(x, y *member) bool {
		return x.Id == y.Id && x.Learner == y.Learner && slices.Equal(x.PeerUrls, y.PeerUrls)
	}
	switch {
	case compareLogs(a, b) != 0:
	case a.Revision != b.Revision:
		return inconsistent(a, b)
	case !slices.EqualFunc(a.Members, b.Members, sameRole):
		return fmt.Errorf("members %s and %s have different memberships at the same log index: %s, and %s; "+
			"restore the same snapshot on all members", label(find(a, a.MemberId)), label(find(b, b.MemberId)),
			describe(a.Members), describe(b.Members))
	}
	return nil
}

func describe(members []*member) string {
	var out []string
	for _, m := range members {
		text := label(m) + "=" + strings.Join(m.PeerUrls, ",")
		if m.Learner {
			text += " (learner)"
		}
		out = append(out, text)
	}
	return "[" + strings.Join(out, " ") + "]"
}

// elect returns the state that has every committed entry, or nil while offers are missing.
//
// Every committed entry is in the log of a quorum. So a state that a quorum shares has them all, and so has the
// newest log of all voters. The first rule takes precedence even if a newer log is known, and the second needs
// every voter: members that have seen different subsets of the offers then never choose differently.
func elect(offers map[uint64]*state) (*state, error) {
	var newest *state
	for _, id := range slices.Sorted(maps.Keys(offers)) {
		o := offers[id]
		if !bootstrap.Bootstraps(find(o, id)) {
			continue
		}
		if sharing(o, offers) > voters(o)/2 {
			return o, nil
		}
		if newest == nil || compareLogs(o, newest) > 0 {
			newest = o
		}
	}
	if newest == nil {
		return nil, nil
	}
	var candidates []*state
	for _, m := range newest.Members {
		if bootstrap.Bootstraps(m) {
			candidates = append(candidates, offers[m.Id])
		}
	}
	if slices.Contains(candidates, nil) {
		return nil, nil
	}
	if len(candidates) <= voters(newest)/2 {
		return nil, fmt.Errorf("only %d of etcd's %d voting members have ever started; "+
			"start one member with --force-new-cluster, and add the others again", len(candidates), voters(newest))
	}
	// Digests of one log differ if a compaction was in progress, or by the password salts of etcd 3.4.
	chosen := newest
	for _, o := range candidates {
		if compareLogs(o, newest) == 0 && sharing(o, offers) > sharing(chosen, offers) {
			chosen = o
		}
	}
	return chosen, nil
}

func voters(s *state) (n int) {
	for _, m := range s.Members {
		if !m.Learner {
			n++
		}
	}
	return n
}

// sharing counts the voters that have a state.
func sharing(s *state, offers map[uint64]*state) (n int) {
	for _, m := range s.Members {
		if o := offers[m.Id]; o != nil && bootstrap.Bootstraps(m) && identical(o, s) {
			n++
		}
	}
	return n
}

func inconsistent(a, b *state) error {
	return fmt.Errorf("members %s and %s have different data at the same log index, at revisions %d and %d; "+
		"restore the same snapshot on all members", label(find(a, a.MemberId)), label(find(b, b.MemberId)),
		a.Revision, b.Revision)
}

// accept returns an error if a member must not take part with the chosen state. commit and applied are the log
// index and the revision that it knows to be committed.
func accept(own, chosen *state, commit uint64, applied int64) error {
	switch {
	case find(chosen, own.MemberId) == nil:
		return fmt.Errorf("member %x was removed from the etcd cluster; to join as a new member, "+
			"move member/ out of the data directory and run `etcdctl member add`", own.MemberId)
	case own.Digest != nil && compareLogs(own, chosen) == 0 && own.Revision != chosen.Revision:
		return inconsistent(own, chosen)
	case commit > chosen.Index || applied > chosen.Revision:
		return fmt.Errorf("the other members have migrated log index %d at revision %d, but this one has committed "+
			"index %d and revision %d; to keep this member's writes, stop the others and move their data/ and "+
			"placement/ away; to discard them, move member/ away and replace this member",
			chosen.Index, chosen.Revision, commit, applied)
	}
	return nil
}
