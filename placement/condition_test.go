package placement

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestConditionSeesPendingPut proposes a put, and a conditional one before that is applied.
func TestConditionSeesPendingPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofQuorum)
		for c.sequencer() < 0 {
			time.Sleep(time.Millisecond)
		}
		s := c.nodes[c.sequencer()].service
		prefixes, result := []string{"a"}, make(chan error, 1)
		s.mu.Lock()
		s.mu.proposals = append(s.mu.proposals,
			proposal{command: catalog.EncodeSetting("a", []byte("first")), done: func(catalog.Result) {}},
			proposal{
				command: catalog.EncodeSetting("a", []byte("second")), done: func(r catalog.Result) { result <- r.Err },
				condition: &pontoonpb.SettingsCondition{Prefixes: prefixes, Digest: setting.Digest(nil, prefixes)},
			})
		s.mu.Unlock()
		if err := <-result; err == nil {
			t.Error("the second put has overwritten a value that it had not read")
		}
	})
}

func TestConditionalPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofQuorum)
		for c.sequencer() < 0 {
			time.Sleep(time.Millisecond)
		}
		ctx, leader, prefixes := t.Context(), c.sequencer(), []string{"a/"}
		client := c.nodes[(leader+1)%3].client
		puts := []*pontoonpb.SettingRecord{{Name: "a/1", Value: []byte("x")}, {Name: "a/2", Value: []byte("y")}}

		c.must(client.PutSetting(ctx, "b", []byte("unrelated")))
		if checked, err := client.PutSettingsIf(ctx, prefixes, nil, puts); !checked || err != nil {
			t.Fatalf("after a change of another setting: checked %v, %v", checked, err)
		}
		c.stop(leader)
		read, err := client.SettingsUnder(prefixes...)(ctx)
		for err != nil {
			read, err = client.SettingsUnder(prefixes...)(ctx)
		}
		if len(read) != 2 {
			t.Errorf("got %q, want both puts", read)
		}
		if _, err := client.PutSettingsIf(ctx, prefixes, nil, puts); !errors.Is(err, ErrSettingsChanged) {
			t.Errorf("the next leader answers a stale condition with %v", err)
		}
	})
}

// TestCompactionNeedsItsRetention: the retention is raised after a compactor has read it, and then the sequencer fails.
func TestCompactionNeedsItsRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofQuorum)
		for c.sequencer() < 0 {
			time.Sleep(time.Millisecond)
		}
		ctx, leader := t.Context(), c.sequencer()
		client := c.nodes[(leader+1)%3].client
		raised := map[string][]byte{setting.Retention: []byte(`{"revisions":1000}`)}
		c.must(client.PutSetting(ctx, setting.Retention, raised[setting.Retention]))
		if err := client.CompactByRetention(ctx, 1, nil); !errors.Is(err, ErrSettingsChanged) {
			t.Errorf("by the flags: %v", err)
		}
		c.stop(leader)
		time.Sleep(10 * time.Second)
		earlier := map[string][]byte{setting.Retention: []byte(`{"revisions":1}`)}
		if err := client.CompactByRetention(ctx, 1, earlier); !errors.Is(err, ErrSettingsChanged) {
			t.Errorf("by the earlier retention, under the next leader: %v", err)
		}
		c.must(client.PutSetting(ctx, "b", []byte("unrelated")))
		c.must(client.CompactByRetention(ctx, 1, raised))
	})
}

// TestNewLeaderDefersCondition: its log may end with puts of its predecessor that it has not applied.
func TestNewLeaderDefersCondition(t *testing.T) {
	s := &Service{term: 2}
	for applied, judged := range map[uint64]bool{1: false, 2: true} {
		s.state.Applied.Term = applied
		var err error
		stateMachine{s}.proposeUnless(nil, ErrSettingsChanged, nil, func(r catalog.Result) { err = r.Err })
		if errors.Is(err, ErrSettingsChanged) != judged {
			t.Errorf("with an applied entry of term %d: %v", applied, err)
		}
	}
}

func TestOldLeaderGetsAllPuts(t *testing.T) {
	leader := &oldLeader{}
	c, err := NewClient(ClientConfig{Node: 1, Nodes: []ids.NodeID{2}, Transport: leader})
	if err != nil {
		t.Fatal(err)
	}
	checked, err := c.PutSettingsIf(t.Context(), []string{"a"}, nil, []*pontoonpb.SettingRecord{{Name: "a1"}, {Name: "a2"}})
	if checked || err != nil || leader.accepted != 2 {
		t.Errorf("checked %v, %v, and the leader got %d calls", checked, err, leader.accepted)
	}
}
