package catalog

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func registering(n *pontoonpb.NodeRecord) *pontoonpb.PlacementCommand {
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_RegisterNode{RegisterNode: n}}
}

func finishing(features ...string) *pontoonpb.PlacementCommand {
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_FinishUpgrade{
		FinishUpgrade: &pontoonpb.FinishUpgrade{Features: features}}}
}

func holding(id uint64) *pontoonpb.PlacementCommand {
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutHold{
		PutHold: &pontoonpb.HoldRecord{Id: id, Seconds: 60}}}
}

func reloaded(t *testing.T, k *Catalog) *Catalog {
	t.Helper()
	l := NewLoader()
	for _, r := range k.Records() {
		if err := l.Add(r.Key, r.Value); err != nil {
			t.Fatal(err)
		}
	}
	return l.Catalog()
}

// TestFinishUpgrade: before the end of an upgrade nothing is stored that an earlier release cannot read, and
// its nodes may come back. Afterwards it is the other way round.
func TestFinishUpgrade(t *testing.T) {
	k := New(Bootstrap{Nodes: []Node{{ID: 1, Name: "a"}, {ID: 2, Name: "old"}}})
	apply := func(c *pontoonpb.PlacementCommand) error {
		t.Helper()
		r, records := k.Apply(c)
		if r.Err != nil && len(records) > 0 {
			t.Errorf("%v was refused, and changes %d records", c, len(records))
		}
		return r.Err
	}
	old := func(incarnation uint64) *pontoonpb.PlacementCommand {
		return registering(&pontoonpb.NodeRecord{Id: 2, DiskId: 9, Incarnation: incarnation})
	}
	for _, c := range []*pontoonpb.PlacementCommand{
		registering(&pontoonpb.NodeRecord{Id: 1, DiskId: 8, Incarnation: 1, Features: Features()}),
		old(1), old(2),
	} {
		if err := apply(c); err != nil {
			t.Fatal(err)
		}
	}
	role := &pb.AuthRoleAddRequest{Name: "r"}
	if r, _ := changeUsers(t, k, "RoleAdd", role); r.Err == nil ||
		!strings.Contains(r.Err.Error(), "finish-upgrade") {
		t.Errorf("a role was added before the end of the upgrade: %v", r.Err)
	}
	if err := apply(holding(1)); err == nil {
		t.Error("history was held before the end of the upgrade")
	}
	for _, r := range k.Records() {
		if !bytes.ContainsRune([]byte("cjnqrs"), rune(r.Key[1])) {
			t.Errorf("the record %q is none of the last release", r.Key)
		}
	}
	if got := k.Unfinished(); len(got) != len(Features()) {
		t.Errorf("unfinished: %q", got)
	}

	if err := apply(finishing(Features()...)); err != nil {
		t.Fatal(err)
	}
	if r, records := changeUsers(t, k, "RoleAdd", role); r.Err != nil || len(records) == 0 {
		t.Errorf("%v, %d records", r.Err, len(records))
	}
	if err := apply(holding(1)); err != nil {
		t.Error(err)
	}
	if err := apply(old(3)); err == nil || !strings.Contains(err.Error(), "too old") {
		t.Errorf("a node of an earlier release came back, and would not look at roles: %v", err)
	}
	k = reloaded(t, k)
	if len(k.Unfinished()) > 0 || len(k.Auth().Since(0, false).GetRoles()) != 1 || len(k.Holds()) != 1 {
		t.Errorf("after a restart %q are not in force", k.Unfinished())
	}
}

// TestReplicasAgreeAfterUpgrade: replicas of an earlier release drop the features of nodes. So replicas that
// differ there must take every later command alike, and be equal after the end of the upgrade.
func TestReplicasAgreeAfterUpgrade(t *testing.T) {
	var all [2]*Catalog
	for i := range all {
		all[i] = New(Bootstrap{Nodes: []Node{{ID: 1, Name: "a"}}})
		n := &pontoonpb.NodeRecord{Id: 1, DiskId: 8, Incarnation: 1}
		if i == 1 {
			n.Features = Features()
		}
		all[i].Apply(registering(n))
	}
	for _, c := range []*pontoonpb.PlacementCommand{holding(1), finishing(Features()...), holding(2)} {
		a, _ := all[0].Apply(c)
		b, _ := all[1].Apply(c)
		if (a.Err == nil) != (b.Err == nil) {
			t.Errorf("%v: one replica says %v, the other %v", c, a.Err, b.Err)
		}
	}
	if !slices.EqualFunc(all[0].Records(), all[1].Records(), func(a, b Record) bool {
		return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value)
	}) {
		t.Error("the replicas differ")
	}
}

// TestBarrier: an earlier release must stop in front of the end of an upgrade, and this one in front of that
// to a later release.
func TestBarrier(t *testing.T) {
	data, err := EncodeCommand(finishing(Features()...))
	if err != nil {
		t.Fatal(err)
	}
	if err := proto.Unmarshal(data, &pontoonpb.PlacementCommand{}); err == nil {
		t.Error("an earlier release reads the command")
	}
	if c, err := DecodeCommand(data); err != nil ||
		len(c.GetFinishUpgrade().GetFeatures()) != len(Features()) {
		t.Errorf("%v, %v", c, err)
	}
	later := append(Features(), "later")
	if data, err = EncodeCommand(finishing(later...)); err != nil {
		t.Fatal(err)
	}
	if _, err := DecodeCommand(data); err == nil || !strings.Contains(err.Error(), "later release") {
		t.Errorf("the end of an upgrade to a later release: %v", err)
	}
	record, err := proto.Marshal(&pontoonpb.FeatureState{InForce: later})
	if err != nil {
		t.Fatal(err)
	}
	if err := NewLoader().Add([]byte{ids.SpaceSystem, kindFeatures}, record); err == nil {
		t.Error("a data directory of a later release was opened")
	}
}

// TestFirstOnDemand: the catalog remembers which ranges predate automatic sizes, whatever is allocated or finished later.
func TestFirstOnDemand(t *testing.T) {
	k := New(Bootstrap{})
	allocate := &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_AllocateRanges{AllocateRanges: &pontoonpb.AllocateRanges{Count: 5}}}
	k.Apply(finishing(FeatureAuth))
	k.Apply(allocate)
	if got := k.FirstOnDemand(); got != 0 {
		t.Errorf("before the feature is in force: got %d", got)
	}
	k.Apply(finishing(FeatureAuth, FeatureSplitOnDemand))
	k.Apply(allocate)
	k.Apply(finishing(Features()...))
	if got, want := reloaded(t, k).FirstOnDemand(), ids.FirstUserRange+6; got != want {
		t.Errorf("got %d, want %d", got, want)
	}
}
