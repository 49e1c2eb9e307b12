package auth

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// TestNamespaceInvariants applies random commands, and checks the state and a copy of it after each.
func TestNamespaceInvariants(t *testing.T) {
	changes := 0
	for seed := range longtest.Seeds[uint64](10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		oneOf := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
		s := build(t, NewState(), userAdd("root"), give("root", "root"), roleAdd("r"), enable)
		c := (*Copy)(nil).With(s.Since(0, false))
		for range 1000 {
			user, role := oneOf("u", "v", "w"), oneOf("r", "r", "root", ViewerRole, OperatorRole)
			set := &pontoonpb.NamespaceSetRequest{User: user, Prefix: []byte(oneOf("", "a", "a/", "a/b", "b", strings.Repeat("c", namespaceMax+1)))}
			set.Preview = rng.IntN(10) == 0
			remove := &pontoonpb.NamespaceRemoveRequest{User: user}
			requests := []proto.Message{
				set, set, set, remove, userAdd(user), userAdd(user), userDelete(user), password(user, "hash"),
				give(user, role), take(user, role), enable, enable, disable,
			}
			req, old := requests[rng.IntN(len(requests))], c
			s.Apply(command(t, req, byNode))
			c = c.With(s.Since(c.Version(), true))
			if why := brokenInvariant(c); why != "" {
				t.Fatalf("seed %d: after %T %v: %s", seed, req, req, why)
			}
			if req == set && set.Preview && c != old {
				t.Fatalf("seed %d: the preview %v changed the state", seed, set)
			}
			if c.User(user) == nil || bytes.Equal(old.User(user).GetNamespace(), c.User(user).GetNamespace()) {
				continue
			}
			changes++
			if alive := c.Alive(Identity{user, old.Revision()}) == nil; alive || c.Fence() != c.Version() || req != set && req != remove {
				t.Fatalf("seed %d: %T changed a namespace at version %d; fence %d, tokens valid: %v", seed, req, c.Version(), c.Fence(), alive)
			}
		}
	}
	if changes < 100 {
		t.Errorf("only %d changes of namespaces", changes)
	}
}

func brokenInvariant(c *Copy) string {
	users := slices.DeleteFunc(c.Users(), func(u *pontoonpb.AuthUser) bool { return len(u.Namespace) == 0 })
	if c.HasNamespaces() != (len(users) > 0) {
		return "HasNamespaces is wrong"
	}
	for _, u := range users {
		contains := func(v *pontoonpb.AuthUser) bool {
			return len(v.Namespace) > len(u.Namespace) && bytes.HasPrefix(v.Namespace, u.Namespace)
		}
		switch {
		case !c.Enabled():
			return "a namespace exists without auth"
		case len(u.Namespace) > namespaceMax:
			return "a namespace is too long"
		case hasRoot(u) || slices.ContainsFunc(u.Roles, IsBuiltIn):
			return "root, an operator or a viewer has a namespace"
		case slices.ContainsFunc(users, contains):
			return "one namespace contains another"
		}
	}
	return ""
}
