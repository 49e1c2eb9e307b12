package placement

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestFollowerFetchesUnlessItsCopyIsAnnounced(t *testing.T) {
	const lost = "" // the response
	var f settingsFollower
	f.prefixes = []string{"a/"}
	for _, step := range []struct {
		what               string
		session, announced uint64 // session 0: session 3 is not open
		version            uint64 // of the response
		stored, want       string
		fetches            bool
	}{
		{"the first read", 1, 5, 5, "five", "five", true},
		{"no change", 1, 5, 5, "five", "five", false},
		{"a lost response", 1, 6, 6, lost, "", true},
		{"a replica that is behind", 1, 6, 5, "five", "five", true},
		{"the replica has caught up", 1, 6, 6, "six", "six", true},
		{"no change", 1, 6, 6, "six", "six", false},
		{"a response that is ahead", 1, 7, 8, "eight", "eight", true},
		{"its announcement", 1, 8, 8, "eight", "eight", false},
		{"a rollback", 2, 8, 7, "other seven", "other seven", true},
		{"a version that repeats", 2, 8, 8, "other eight", "other eight", true},
		{"a session that is opening", 0, 8, 8, "other eight", "other eight", true},
		{"the same version in a third history", 3, 8, 8, "third eight", "third eight", true},
		{"no change", 3, 8, 8, "third eight", "third eight", false},
		{"the session has ended", 0, 8, 9, "nine", "nine", true},
	} {
		fetched := false
		f.announced = func() (session.SettingsVersion, bool) {
			if step.session == 0 {
				return session.SettingsVersion{Session: 3, Version: step.announced}, false
			}
			return session.SettingsVersion{Session: step.session, Version: step.announced}, true
		}
		f.query = func(_ context.Context, q *pontoonpb.BookQuery) (*pontoonpb.PlacementReply, error) {
			if !slices.Equal(q.SettingsPrefixes, f.prefixes) {
				t.Errorf("%s: asked for %q", step.what, q.SettingsPrefixes)
			}
			if fetched = true; step.stored == lost {
				return nil, transport.ErrLost
			}
			return &pontoonpb.PlacementReply{SettingsVersion: step.version, Settings: []*pontoonpb.SettingRecord{
				{Name: "a/1", Value: []byte(step.stored)},
			}}, nil
		}
		got, err := f.read(t.Context())
		if string(got["a/1"]) != step.want || len(got) > 1 || fetched != step.fetches || (err != nil) != (step.stored == lost) {
			t.Fatalf("%s: read %q, %v, and fetched=%t; want %q and fetched=%t", step.what, got, err, fetched, step.want, step.fetches)
		}
	}
}

func TestSettingsAreFollowedAcrossFailovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofLease)
		c.nodes[0].take(t, 1)
		leader := c.sequencer()
		n, replied := c.nodes[(leader+1)%3], 0
		f := &settingsFollower{prefixes: []string{"a/"}, announced: n.client.session.SettingsVersion}
		f.query = func(ctx context.Context, q *pontoonpb.BookQuery) (*pontoonpb.PlacementReply, error) {
			r, err := n.client.query(ctx, q)
			replied += len(r.GetSettings())
			return r, err
		}
		change := func(value string) {
			t.Helper()
			writer := c.nodes[(leader+2)%3].client
			c.must(writer.PutSetting(t.Context(), "a/1", []byte(value)))
			c.must(writer.PutSetting(t.Context(), "b/1", []byte(value)))
			if got, err := n.client.SettingsUnder("b/")(t.Context()); len(got) != 1 || string(got["b/1"]) != value {
				t.Errorf("a linearizable read returns %q, %v; want %q", got, err, value)
			}
			replied = 0
			for range 10 {
				time.Sleep(2 * time.Second)
				if got, err := f.read(t.Context()); string(got["a/1"]) != value {
					t.Fatalf("read %q, %v; want %q", got, err, value)
				}
			}
			if replied != 1 {
				t.Errorf("ten reads of %q have fetched %d settings, want 1", value, replied)
			}
		}
		time.Sleep(20 * time.Second) // the first plan stores settings of its own
		change("first")
		change("second")
		c.stop(leader)
		change("after the failover")
	})
}
