package auth

import (
	"flag"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

var seedFlag = flag.Uint64("auth.seed", 0, "the seed of the random test to repeat")

// random returns a generator, and has the test print how to repeat it.
func random(t *testing.T) *rand.Rand {
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("repeat it with -run '^%s$' -auth.seed=%d", t.Name(), seed)
		}
	})
	return rand.New(rand.NewPCG(seed, 0))
}

// change returns a random request. Many of them fail.
func change(rng *rand.Rand) proto.Message {
	pick := func(names ...string) string { return names[rng.IntN(len(names))] }
	user, role := pick("root", "a", "b", "c", "d", "e"), pick("root", "r", "s", "t", "u")
	key, end := pick("k", "l", "m", "n"), pick("", "l", "m", "n", "o", "\x00")
	switch rng.IntN(24) {
	case 0:
		return []proto.Message{enable, enable, enable, disable}[rng.IntN(4)]
	case 1:
		return give("root", "root")
	case 2, 3, 4, 5:
		return userAdd(user)
	case 6:
		return userWithout(user)
	case 7, 8:
		return userDelete(user)
	case 9:
		return password(user, fmt.Sprint(rng.Uint64()))
	case 10, 11, 12:
		return give(user, role)
	case 13:
		return take(user, role)
	case 14, 15, 16:
		return roleAdd(role)
	case 17:
		return roleDelete(role)
	case 18:
		return disallow(role, key, end)
	}
	return allow(role, authpb.Permission_Type(rng.IntN(3)), key, end)
}

// TestCopiesFollow applies random changes to a state. Copies of it skip more or less versions, and must equal
// it whenever they get a delta. The state remembers only the last few changes, and is loaded from its records
// now and then.
func TestCopiesFollow(t *testing.T) {
	longtest.SlowUnderRace(t)
	const journalSize = 400 // some eight entries
	rng := random(t)
	s := NewState()
	s.journal.max = journalSize
	disk := map[string][]byte{}
	copies := make([]*Copy, 8)
	whole, parts, checked := 0, 0, 0
	for i := range 20000 {
		_, records := s.Apply(command(t, change(rng), byNode))
		store(t, disk, records)
		if rng.IntN(1000) == 0 {
			s = reload(t, s, disk)
			s.journal.max = journalSize
		}
		at := bits.TrailingZeros64(rng.Uint64()) // each copy is asked half as often as the one before
		if at >= len(copies) {
			continue
		}
		c := copies[at]
		d := s.Since(c.Version(), c != nil)
		if (d == nil) != (c != nil && c.Version() == s.Version()) {
			t.Fatalf("change %d: the delta from version %d to %d is %v", i, c.Version(), s.Version(), d)
		}
		if d.GetWhole() {
			whole++
		} else if d != nil {
			parts++
		}
		next := c.With(overWire(t, d))
		if c != nil && next.With(s.Since(c.Version(), true)) != next {
			t.Fatal("an old delta has changed a copy")
		}
		compareCopy(t, next, s)
		copies[at] = next
		if next.Enabled() {
			checked++
		}
	}
	if whole < 10 || parts < 100 || checked < 100 {
		t.Errorf("%d deltas were whole, and %d were not; auth was on in %d copies", whole, parts, checked)
	}
}

// overWire returns a delta as another node gets it.
func overWire(t *testing.T, d *pontoonpb.AuthDelta) *pontoonpb.AuthDelta {
	if d == nil {
		return nil
	}
	b, err := proto.Marshal(d)
	if err != nil {
		t.Fatal(err)
	}
	out := &pontoonpb.AuthDelta{}
	if err := proto.Unmarshal(b, out); err != nil {
		t.Fatal(err)
	}
	return out
}

func store(t *testing.T, disk map[string][]byte, records []Record) {
	for _, r := range records {
		if r.Value == nil {
			delete(disk, string(r.Key))
			continue
		}
		b, err := proto.Marshal(r.Value)
		if err != nil {
			t.Fatal(err)
		}
		disk[string(r.Key)] = b
	}
}

// reload returns a state from the disk, which must have exactly the records of s.
func reload(t *testing.T, s *State, disk map[string][]byte) *State {
	t.Helper()
	all := map[string][]byte{}
	store(t, all, s.Records())
	keys := []string{}
	for key, value := range all {
		if len(disk) > 0 && string(disk[key]) != string(value) {
			t.Fatalf("record %q is %q on disk, want %q", key, disk[key], value)
		}
		keys = append(keys, key)
	}
	if len(disk) > 0 && len(disk) != len(all) {
		t.Fatalf("%d records on disk, want %d", len(disk), len(all))
	}
	slices.Sort(keys)
	loaded := NewState()
	for _, key := range keys {
		if err := loaded.Load([]byte(key), all[key]); err != nil {
			t.Fatal(err)
		}
	}
	if loaded.size != s.size || len(loaded.Changes()) != len(s.Changes()) {
		t.Fatalf("size %d and %d changes, want %d and %d",
			loaded.size, len(loaded.Changes()), s.size, len(s.Changes()))
	}
	return loaded
}

// compareCopy fails the test if a copy is not equal to a state.
func compareCopy(t *testing.T, c *Copy, s *State) {
	t.Helper()
	if c.Version() != s.Version() || c.Revision() != s.Revision() || c.Fence() != s.Fence() ||
		c.Enabled() != s.Enabled() {
		t.Fatalf("the copy has %v, the state %v", c.state, s.state)
	}
	equal := slices.EqualFunc(c.Users(), sortedUsers(s.users), func(a, b *pontoonpb.AuthUser) bool {
		return proto.Equal(a, b) && proto.Equal(a, c.User(a.GetName()))
	})
	if !equal {
		t.Fatalf("the copy has the users %v, the state %v", c.Users(), sortedUsers(s.users))
	}
	equal = slices.EqualFunc(c.Roles(), sortedRoles(s.roles), func(a, b *pontoonpb.AuthRole) bool {
		return proto.Equal(a, b) && proto.Equal(a, c.Role(a.GetName()))
	})
	if !equal {
		t.Fatalf("the copy has the roles %v, the state %v", c.Roles(), sortedRoles(s.roles))
	}
	if !s.Enabled() {
		return
	}
	// What was compiled for an older copy must not be used after a role has changed.
	for _, u := range c.Users() {
		for _, need := range []Need{{Key: []byte("k")}, {Write: true, Key: []byte("l"), End: []byte("n")}} {
			id := Identity{u.GetName(), Certified}
			allowed := hasRoot(u) || naive(u.GetRoles(), s.roles, need)
			if err := c.Check(id, need); (err == nil) != allowed || c.Access(id).Check(need) != err {
				t.Fatalf("user %v, need %v: %v", u, need, err)
			}
			span := ids.UserSpan(need.Key, need.End)
			wide := c.Cover(span)
			if !wide.Covers(span) || allowed && c.Check(id, NeedOf(need.Write, wide)) != nil {
				t.Fatalf("user %v, need %v: %v does not stand for it", u, need, wide)
			}
		}
	}
}

// BenchmarkWith gives a copy with 100,000 users one more.
func BenchmarkWith(b *testing.B) {
	s := NewState()
	for i := range 100000 {
		build(b, s, userAdd(fmt.Sprint("user", i)))
	}
	c := copyOf(s)
	build(b, s, userAdd("new"))
	d := s.Since(c.Version(), true)
	for b.Loop() {
		c.With(d)
	}
}

func TestNewCluster(t *testing.T) {
	var c *Copy
	if c.Version() != 0 || c.Fence() != 0 || c.Revision() != 1 || c.Enabled() ||
		len(c.Users())+len(c.Roles()) != 0 || c.User("u") != nil || c.Role("r") != nil {
		t.Error("a nil copy is not that of a new cluster")
	}
	if c.Check(Identity{}, Need{}) != nil || c.CheckRoot(Identity{}) != nil || c.Alive(Identity{}) != nil {
		t.Error("a nil copy refuses something")
	}
	compareCopy(t, c.With(NewState().Since(0, false)), NewState())
}

func copyOf(s *State) *Copy { return (*Copy)(nil).With(s.Since(0, false)) }

func TestCheck(t *testing.T) {
	s := build(t, NewState(), userAdd("root"), give("root", "root"), userAdd("u"), roleAdd("r"), roleAdd("s"),
		give("u", "r"), give("u", "s"), allow("r", READ, "a", "c"), allow("s", READWRITE, "c", "e"), enable)
	c := copyOf(s)
	root, u := Identity{"root", s.Revision()}, Identity{"u", s.Revision()}
	all := Need{Write: true, Key: []byte{0}, End: []byte{0}}
	read := func(key, end string) Need { return Need{Key: []byte(key), End: []byte(end)} }
	write := func(key, end string) Need { return Need{Write: true, Key: []byte(key), End: []byte(end)} }
	for _, test := range []struct {
		id    Identity
		needs []Need
		want  error
	}{
		{root, []Need{all}, nil},
		{u, []Need{all}, rpctypes.ErrGRPCPermissionDenied},
		{u, []Need{read("b", "d")}, nil}, // by both roles together
		{u, []Need{read("b", "d"), write("c", "d")}, nil},
		{u, []Need{read("b", "d"), write("b", "")}, rpctypes.ErrGRPCPermissionDenied},
		{u, []Need{write("c", "f")}, rpctypes.ErrGRPCPermissionDenied},
		{u, []Need{write("d", "a")}, nil}, // an empty range counts as its first key
		{u, nil, nil},
		{Identity{}, nil, rpctypes.ErrGRPCUserEmpty},
		{Identity{"", 5}, []Need{all}, rpctypes.ErrGRPCUserEmpty},
		{Identity{"u", 0}, nil, rpctypes.ErrGRPCAuthOldRevision},
		{Identity{"u", Certified}, []Need{read("a", "")}, nil},
		{Identity{"new", 5}, nil, rpctypes.ErrGRPCAuthOldRevision},
		{Identity{"new", Certified}, nil, nil},
		{Identity{"new", Certified}, []Need{read("a", "")}, rpctypes.ErrGRPCPermissionDenied},
	} {
		if err := c.Check(test.id, test.needs...); err != test.want {
			t.Errorf("%v, %s: %v, want %v", test.id, fmt.Sprint(test.needs), err, test.want)
		}
	}
	for id, want := range map[Identity]error{
		root: nil, u: rpctypes.ErrGRPCPermissionDenied, {}: rpctypes.ErrGRPCUserEmpty,
		{"new", Certified}: rpctypes.ErrGRPCUserNotFound, {"root", 1}: rpctypes.ErrGRPCAuthOldRevision,
	} {
		if err := c.CheckRoot(id); err != want {
			t.Errorf("role root for %v: %v, want %v", id, err, want)
		}
	}
}

// TestIdentityEnds checks that an identity is not that of a later user or password, but survives the rest.
func TestIdentityEnds(t *testing.T) {
	start := []proto.Message{userAdd("root"), give("root", "root"), userAdd("u"), roleAdd("r"), enable}
	for _, test := range []struct {
		name    string
		changes []proto.Message
		want    error
	}{
		{"other changes", []proto.Message{userAdd("v"), give("u", "r"), password("root", "x")}, nil},
		{"a password", []proto.Message{password("u", "x")}, rpctypes.ErrGRPCAuthOldRevision},
		{"deleted", []proto.Message{userDelete("u")}, rpctypes.ErrGRPCAuthOldRevision},
		{"made anew", []proto.Message{userDelete("u"), userAdd("u")}, rpctypes.ErrGRPCAuthOldRevision},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := build(t, NewState(), start...)
			id := Identity{"u", s.Revision()}
			build(t, s, test.changes...)
			if err := copyOf(s).Alive(id); err != test.want {
				t.Errorf("%v, want %v", err, test.want)
			}
		})
	}
}

// TestSetNames looks for two sets of roles with the same name.
func TestSetNames(t *testing.T) {
	names := map[string][]string{}
	for _, set := range [][]string{
		{}, {"a"}, {"a", "b"}, {"ab"}, {"b"}, {"\x001:a"}, {"\x001:a1:b"}, {"\x00"}, {"a1:b"}, {"1:a", "b"},
	} {
		name := setName(set)
		if old, ok := names[name]; ok {
			t.Errorf("%q and %q have the name %q", old, set, name)
		}
		names[name] = set
	}
}
