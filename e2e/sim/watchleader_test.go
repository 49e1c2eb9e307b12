package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestFeedLeavesStalledLeader: a wide watch's node has a follower of a range. The leader
// hands over and then stops applying, while its node stays connected. The watch continues, whichever follower took over.
func TestFeedLeavesStalledLeader(t *testing.T) {
	for name, toWatcher := range map[string]bool{"the watching node leads": true, "a third node leads": false} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w := newScaleWorld(t, 5)
				w.holdLeaders()
				key, id := w.keys[3], ids.RangeID(0)
				w.must(w.eachRange(1, func(d *ids.Descriptor) error {
					if d.Span.Contains(ids.UserKey([]byte(key))) {
						id = d.ID
					}
					return nil
				}))
				old := w.Leader(id)
				followers := slices.DeleteFunc(w.holders(1, key), func(i int) bool { return i == old })
				watching, next := followers[0], followers[1]
				if toWatcher {
					next = watching
				}
				client := w.Client(watching, nil)
				defer client.Close()
				responses := client.Watch(t.Context(), "/scale/", clientv3.WithPrefix())
				expect := func(value string) {
					time.Sleep(time.Second)
					_, err := client.Put(t.Context(), key, value)
					w.must(err)
					select {
					case r := <-responses:
						if len(r.Events) != 1 || string(r.Events[0].Kv.Value) != value {
							t.Errorf("got %v, %v, want %q", r.Events, r.Err(), value)
						}
					case <-time.After(10 * time.Second):
						t.Errorf("no event for %q", value)
					}
				}
				expect("before")
				w.Transfer(id, next)
				w.Eventually(5*time.Second, "the transfer", func() error {
					if got := w.Leader(id); got != next {
						return fmt.Errorf("node %d leads", got)
					}
					return nil
				})
				expect("moved") // or the next put might go to the stalled node, and time out
				defer w.stallApply(old, id, 1)()
				expect("after")
			})
		})
	}
}
