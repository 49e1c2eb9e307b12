package salvage

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// purge deletes a key, and compacts until only the tombstone of another one is left, which is the same on every side.
func (c *cluster) purge(t *testing.T, key string) {
	kv, ctx := c.nodes[0].KV(), auth.AsNode(t.Context())
	_, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(key)})
	must(t, err)
	c.put(t, "k0", "")
	resp, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("k0")})
	must(t, err)
	_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: resp.Header.Revision, Physical: true})
	must(t, err)
	time.Sleep(time.Second)
}

// compactedStory restores copies of two nodes, after the original cluster has continued.
type compactedStory struct {
	copiedStopped bool
	restarts      int  // of the original; more than one hides the run of the copies
	bothDelete    bool // otherwise the copies only compact
}

func (s compactedStory) tell(t *testing.T) *images {
	c, m := start(t, 3), newImages()
	c.put(t, "k1", "")
	last := c.put(t, "k2", "")
	time.Sleep(time.Second)
	if s.copiedStopped {
		c.close()
	}
	m.take(t, c, 0, 1)
	for range s.restarts {
		c.close()
		c = startOn(t, c.disk, 3, 3)
		time.Sleep(time.Second)
	}
	if s.bothDelete {
		c.purge(t, "k1")
	}
	c.close()
	m.take(t, c, 2)

	c = startOn(t, m.FS.(*vfs.MemFS), 2, 3)
	defer c.close()
	if s.bothDelete {
		c.purge(t, "k2")
		return m
	}
	_, err := c.nodes[0].KV().Compact(auth.AsNode(t.Context()), &pb.CompactionRequest{Revision: last, Physical: true})
	must(t, err)
	return m
}

func TestCompactedForkIsRefused(t *testing.T) {
	quick := []compactedStory{{true, 1, true}, {true, 2, true}}
	all := append([]compactedStory{{false, 0, true}, {false, 1, true}, {false, 3, true}}, quick...)
	for _, story := range longtest.Pick(quick, all) {
		t.Run(fmt.Sprint(story), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if _, _, err := save(story.tell(t).Options); !errors.Is(err, errForked) {
					t.Errorf("a fork was not refused: %v", err)
				}
			})
		})
	}
}

func TestCompactionAloneIsNoFork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := compactedStory{copiedStopped: true, restarts: 1}.tell(t)
		if s := m.salvage(t); len(s.keys) != 2 {
			t.Errorf("keys: %v; %+v", s.keys, s.Rewound)
		}
	})
}
