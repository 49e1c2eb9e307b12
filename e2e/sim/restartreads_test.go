package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// laggingReplica has a cluster in which one replica of a key has the value "old", and the others have "new".
type laggingReplica struct {
	*Cluster
	key     string
	lagging int
	others  []int // the other replicas
	client  int   // the node that has acknowledged "new"
}

// newLaggingReplica writes through the node of the replica or, if remote is set, through one without the range. Unless
// lags is set, the replica gets the write after all.
func newLaggingReplica(t *testing.T, seed uint64, remote, lags bool) laggingReplica {
	c, r := newFailoverCluster(t, seed, 5, 3), RangeID(0)
	var holders []int
	c.must(c.eachRange(1, func(d *ids.Descriptor) error {
		if d.ID == r {
			for _, replica := range d.Replicas {
				holders = append(holders, c.indexes([]ids.NodeID{replica.Node})...)
			}
		}
		return nil
	}))
	// A node that knows no leader asks the first replica.
	l := laggingReplica{Cluster: c, key: Key(0), lagging: holders[0], others: holders[1:], client: holders[0]}
	for remote && slices.Contains(holders, l.client) {
		l.client = l.client%5 + 1
	}
	c.Transfer(r, l.others[0])
	mustPut(t, c, l.client, l.key, "old")
	time.Sleep(time.Second)
	for _, i := range l.others {
		if lags {
			c.net.MuteRange(c.Node(i).id, c.Node(l.lagging).id, r)
		}
	}
	mustPut(t, c, l.client, l.key, "new")
	return l
}

// readAfterRestart starts the client's node, and reads the key there. It returns "" if that fails.
func (l laggingReplica) readAfterRestart(t *testing.T) string {
	l.Restart(l.client)
	select {
	case <-l.Node(l.client).Process().Ready():
	case <-time.After(readyWithin):
		t.Fatal("the node is not ready")
	}
	resp, err := l.Node(l.client).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(l.key), Serializable: true})
	if err != nil {
		t.Log(err)
		return ""
	}
	if len(resp.Kvs) == 0 {
		return "no key"
	}
	return string(resp.Kvs[0].Value)
}

func TestSerializableReadsSurviveRestart(t *testing.T) {
	longtest.Skip(t)
	for name, tc := range map[string]struct {
		crash, remote, lags, noQuorum bool
		want                          string
	}{
		"stop":                      {lags: true, want: "new"},
		"crash":                     {crash: true, lags: true, want: "new"},
		"crash without a replica":   {crash: true, remote: true, lags: true, want: "new"},
		"no quorum, behind":         {lags: true, noQuorum: true},
		"no quorum, current":        {noQuorum: true, want: "new"},
		"no quorum, current, crash": {crash: true, noQuorum: true, want: "new"},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				l := newLaggingReplica(t, seed, tc.remote, tc.lags)
				if !tc.lags { // the node reports a revision that its replica cannot prove after a restart
					time.Sleep(time.Second)
					mustPut(t, l.Cluster, l.client, Key(Keys-1), "later")
					_, err := l.Node(l.client).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(l.key)})
					l.must(err)
					time.Sleep(5 * time.Second)
				}
				if tc.crash {
					l.Kill(l.client)
				} else {
					l.must(l.Node(l.client).Stop())
				}
				if tc.noQuorum {
					l.Kill(l.others[0])
					l.Kill(l.others[1])
				}
				mayBeStale := tc.crash && tc.noQuorum // but the read must be served
				if got := l.readAfterRestart(t); got != tc.want && (got == "" || !mayBeStale) {
					t.Errorf("read %q, expected %q", got, tc.want)
				}
			})
		})
	}
}
