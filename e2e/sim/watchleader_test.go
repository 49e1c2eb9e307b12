package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestFeedLeavesStalledLeader: a watch's node lacks a range, so another node feeds it. The range's leader hands over and
// then stops applying, while its node stays connected. The watch continues.
func TestFeedLeavesStalledLeader(t *testing.T) {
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
		holders := w.holders(1, key)
		watching := slices.DeleteFunc([]int{1, 2, 3, 4, 5}, func(i int) bool { return slices.Contains(holders, i) })[0]
		next := slices.DeleteFunc(holders, func(i int) bool { return i == old })[0]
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
}
