package txn

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// unanswering is a network in which no range has a leader.
type unanswering struct {
	bareNet
	alive bool // the coordinator's node
}

func (*unanswering) Step(
	context.Context, []byte, pontoonpb.RangeCall_Kind, proto.Message, proto.Message, bool,
) error {
	return errors.New("no leader")
}

func (*unanswering) Locate(context.Context, ids.Span) ([]*ids.Descriptor, error) {
	return []*ids.Descriptor{{ID: 3, Span: ids.UserSpace}}, nil
}

func (n *unanswering) Alive(ids.NodeID) bool { return n.alive }

// TestOutlook: operators are told what recovery will do.
func TestOutlook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &unanswering{alive: true}
		s, err := newService(Config{Node: 1, Incarnation: 9}, n, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		h := rangegroup.Held{}
		h.Range, h.Attempt, h.Age = 3, ids.Attempt{Node: 2, Seq: 1}, 3*time.Second
		h.Anchor = ids.UserKey([]byte("a"))
		expect := func(want string) {
			t.Helper()
			if got := s.Outlook(&h); !strings.Contains(got, want) {
				t.Errorf("%q is not in: %s", want, got)
			}
		}
		expect("or in 7s, the anchor range")
		h.Age = stuckAge
		expect("the anchor range is being queried")
		n.alive = false
		expect("its coordinator is unreachable")
		b := h.Blocked
		b.Expired = true
		s.Blocked(b)
		time.Sleep(2 * time.Second)
		expect("is not responding")
		h.Ending = true
		expect("it is decided")
	})
}
