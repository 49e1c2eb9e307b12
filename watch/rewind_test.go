package watch

import (
	"context"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// interruptedRights calls during in the middle of each check of a watcher whose client has lost some keys.
type interruptedRights struct {
	*rights
	during func()
}

type interruptedClient struct {
	Client
	r *interruptedRights
}

type interruptedAccess struct {
	*access
	r *interruptedRights
}

func (r *interruptedRights) Client(ctx context.Context) Client {
	return interruptedClient{r.rights.Client(ctx), r}
}

func (c interruptedClient) Access() Access {
	return interruptedAccess{c.Client.Access().(*access), c.r}
}

func (a interruptedAccess) Permit(key, rangeEnd []byte) error {
	if a.access != nil {
		a.r.during()
	}
	return a.access.Permit(key, rangeEnd)
}

// TestRevokedWhileRewound: a revocation also applies to a watcher that is replaced while its permissions are checked.
func TestRevokedWhileRewound(t *testing.T) {
	for _, lost := range []string{"a", "b"} {
		r := &interruptedRights{rights: newRights()}
		inBubble(t, Config{Guard: r}, func(s *service) {
			slow, first, end := s.evicted(&pb.WatchCreateRequest{Key: []byte("a")}, func(*fakeStream) {})
			defer end()
			r.during = func() { // the sender reaches the gap
				s.awaitRevisions(slow, first, 10)
				synctest.Wait()
			}
			s.revoke(r.rights, lost)
			next := s.burst("a", 1, 1)
			if lost != "a" {
				s.awaitRevisions(slow, next, 1)
			} else if resp := <-slow.resps; resp.CancelReason != deniedText {
				s.t.Errorf("got %s after the revocation", short(resp))
			}
		})
	}
}
