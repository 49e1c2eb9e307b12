package etcddir

import (
	"errors"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

type request = pb.InternalRaftRequest

// withUsers returns a database at auth revision 10, in which user u may write [a, c), and has those of perms too.
func withUsers(release string, perms ...*authpb.Permission) *etcdfile.Content {
	a := etcdfile.Auth{Enabled: true, Revision: 10}
	for _, name := range []string{"root", "u"} {
		a.Users, _ = appendRecord(a.Users, name, &authpb.User{Name: []byte(name), Roles: []string{name}})
	}
	perms = append([]*authpb.Permission{readWrite("a", "c")}, perms...)
	a.Roles, _ = appendRecord(a.Roles, "u", &authpb.Role{Name: []byte("u"), KeyPermission: perms})
	return &etcdfile.Content{Release: release, Auth: a, Leases: []etcdfile.Lease{{ID: 1, TTL: 9}}}
}

func readWrite(key, end string) *authpb.Permission {
	return &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key), RangeEnd: []byte(end)}
}

func by(user string, revision uint64, r *request) *request {
	r.Header = &pb.RequestHeader{Username: user, AuthRevision: revision}
	return r
}

func grant(p *authpb.Permission) *request {
	return by("root", 10, &request{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "u", Perm: p}})
}

func put(revision uint64, key string) *request {
	return by("u", revision, &request{Put: &pb.PutRequest{Key: []byte(key)}})
}

func replayed(c *etcdfile.Content, entries []*raftpb.Entry) ([]restore.Version, error) {
	s, err := newStore(c, &etcdfile.File{}, entries)
	if err != nil {
		return nil, err
	}
	err = s.replay()
	return s.versions, err
}

func TestPermissions(t *testing.T) {
	empty := grant(readWrite("z", "x"))
	leased := by("root", 10, &request{Put: &pb.PutRequest{Key: []byte("z"), Lease: 1}})
	txn := func(lease int64, compares ...*pb.Compare) *request {
		r := asTxn(&request{Put: &pb.PutRequest{Key: []byte("a"), Lease: lease}})
		r.Compare = compares
		return by("u", 10, &request{Txn: r})
	}
	for name, tc := range map[string]struct {
		db       *etcdfile.Content
		requests []*request
		writes   int // -1: ambiguous
	}{
		"empty grant, counted":    {withUsers("3.4"), []*request{empty, put(10, "a"), put(11, "b")}, 1},
		"empty grant, rejected":   {withUsers("3.5"), append([]*request{empty}, slices.Repeat([]*request{put(10, "a")}, 40)...), 40},
		"empty grant, unknown":    {withUsers("3.5"), []*request{empty, put(10, "a")}, -1},
		"empty grant, no write":   {withUsers("3.5"), []*request{put(10, "a"), empty}, 1},
		"empty grant, 3.6":        {withUsers("3.6"), []*request{empty, put(10, "a")}, 1},
		"unexplained revision":    {withUsers("3.7"), []*request{put(11, "a")}, -1},
		"lease of another, 3.6":   {withUsers("3.6"), []*request{leased, txn(1)}, -1},
		"lease of another, 3.7":   {withUsers("3.7"), []*request{leased, txn(1)}, 1},
		"lease of another, no-op": {withUsers("3.6"), []*request{leased, txn(1, &pb.Compare{Key: []byte("a"), Result: pb.Compare_GREATER})}, 1},
		"duplicate keeps writing": {
			withUsers("3.7", readWrite("a", "e")),
			[]*request{grant(&authpb.Permission{Key: []byte("a"), RangeEnd: []byte("e")}), put(11, "d")}, 1,
		},
		"narrower grant in a long list": {
			withUsers("3.6", slices.Repeat([]*authpb.Permission{readWrite("a", "e")}, 12)...),
			[]*request{grant(readWrite("x", "y")), grant(&authpb.Permission{Key: []byte("a"), RangeEnd: []byte("c")})}, -1,
		},
		"empty range is not found": {
			withUsers("3.7", readWrite("d", "f")), []*request{txn(0, &pb.Compare{Key: []byte("e"), RangeEnd: []byte("a")})}, 0,
		},
		"empty range is found": {
			withUsers("3.7", readWrite("d", "f")), []*request{txn(0, &pb.Compare{Key: []byte("e"), RangeEnd: []byte("b")})}, 1,
		},
	} {
		var entries []*raftpb.Entry
		for _, r := range tc.requests {
			data, err := proto.Marshal(r)
			must(t)(nil, err)
			entries = append(entries, &raftpb.Entry{Data: data})
		}
		versions, err := replayed(tc.db, entries)
		if tc.writes < 0 && !errors.Is(err, errAmbiguous) || tc.writes >= 0 && (err != nil || len(versions) != tc.writes) {
			t.Errorf("%s: %d writes, %v; want %d", name, len(versions), err, tc.writes)
		}
	}
}

// FuzzEntries applies arbitrary entries to keys, users, members and the v2 store.
func FuzzEntries(f *testing.F) {
	add, _ := proto.Marshal(&raftpb.ConfChange{NodeId: new(uint64(1)), Context: []byte(`{"id":1,"peerURLs":["a"]}`)})
	for _, r := range []*request{grant(readWrite("z", "x")), by("u", 10, &request{Txn: asTxn(put(10, "a"))})} {
		first, _ := proto.Marshal(r)
		second, _ := proto.Marshal(put(11, "b"))
		f.Add(first, second, add)
	}
	f.Fuzz(func(_ *testing.T, first, second, change []byte) {
		entries := []*raftpb.Entry{{Type: new(raftpb.EntryConfChange), Data: change}, {Data: first}, {Data: second}}
		_, _ = replayed(withUsers("3.5"), entries)
		newMembership().replay(entries, newMembership(), 1)
		describeV2(nil, entries)
	})
}
