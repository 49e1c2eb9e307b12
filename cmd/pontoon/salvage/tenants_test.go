package salvage

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// fixedHistory has versions such as "a1+3", a put of a1 at revision 3, and "a1-4", its deletion.
type fixedHistory struct {
	backup.Cluster
	versions string
}

func (h fixedHistory) History(_ context.Context, _ *ids.Descriptor, _ ids.Span, _, _ ids.Revision, _ uint64, fn func(*kvevent.Event) bool) error {
	for v := range strings.FieldsSeq(h.versions) {
		fn(&kvevent.Event{Key: ids.UserKey([]byte(v[:2])), Tombstone: v[2] == '-', Rev: ids.Revision(v[3] - '0'), Value: []byte(v)})
	}
	return nil
}

func TestMissedDeletionOfPredecessor(t *testing.T) {
	c := withoutPredecessors{fixedHistory{versions: "a1+3 a1+2 a2-4 a2+3 a3+6 b1+3 b2+6 c1+3 d1+3 e1+3"}, []*pontoonpb.AuthTenant{
		{Prefix: []byte("a"), Created: 5, Start: 5, StartsEmpty: true},
		{Prefix: []byte("b"), Created: 5, Start: 8, Name: "adopted"},
		{Prefix: []byte("c"), Created: 5, Start: 5}, // a namespace that was set on existing keys
		{Prefix: []byte("e"), Created: 5, Start: 5, Name: "revived", RevivedWithKeys: true},
	}}
	var got []string
	must(t, c.History(t.Context(), nil, ids.UserSpace, 1, 9, 0, func(ev *kvevent.Event) bool { got = append(got, string(ev.Value)); return true }))
	if want := "[a2-4 a2+3 a3+6 b2+6 c1+3 d1+3 e1+3]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestRewindNamesOmittedTenants(t *testing.T) {
	r := Rewound{Revision: 5}
	r.warnOfLaterTenants([]*pontoonpb.AuthTenant{{Name: "kept", Created: 5, Start: 9}, {Name: "later", Created: 6, Start: 6}})
	if len(r.Caveats) != 1 || !strings.HasSuffix(r.Caveats[0], ": later") {
		t.Errorf("got %q", r.Caveats)
	}
}
