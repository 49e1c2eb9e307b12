package auth

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"
)

func startEnabled(t *testing.T) *State {
	t.Helper()
	s, err := NewState().EnableInitially()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// proposeRoot applies AuthInitialize, and reports whether that has changed the state.
func proposeRoot(t *testing.T, s *State, hash string) bool {
	t.Helper()
	c := command(t, password("", hash), byNode)
	c.Method, c.TokenKey = "AuthInitialize", NewTokenKey()
	result, records := s.Apply(c)
	if result.Err != nil {
		t.Fatal(result.Err)
	}
	return len(records) > 0
}

func TestInitialize(t *testing.T) {
	s := startEnabled(t)
	passwords := NewPasswords(4)
	before := (*Copy)(nil).With(s.Since(0, false))
	if !before.Enabled() || !before.NeedsRootPassword() || passwords.Check(t.Context(), before, "", "root", "") == nil {
		t.Error("the initial state is open")
	}
	proposeRoot(t, s, testHash)
	after := before.With(s.Since(before.Version(), true))
	if err := passwords.Check(t.Context(), after, "", "root", "secret"); err != nil || after.NeedsRootPassword() || after.NeedsTokenKey() {
		t.Errorf("root cannot log in: %v", err)
	}
}

// TestLateInitialize: the proposal of a stalled node is applied after root has used the cluster.
func TestLateInitialize(t *testing.T) {
	for name, since := range map[string][]proto.Message{
		"nothing":        nil,
		"new password":   {password("root", "new")},
		"empty password": {password("root", "")},
		"disabled":       {disable},
		"deleted":        {disable, userDelete("root")},
		"added again":    {disable, userDelete("root"), userWithout("root")},
	} {
		s := startEnabled(t)
		proposeRoot(t, s, testHash)
		if proposeRoot(t, build(t, s, since...), "late") {
			t.Errorf("%s: a late proposal has changed the state", name)
		}
	}
	if proposeRoot(t, NewState(), testHash) {
		t.Error("a cluster that has started without auth accepts the proposal")
	}
}

func TestEnableInitiallyKeepsRoot(t *testing.T) {
	s := build(t, NewState(), userAdd("root"))
	if _, err := s.EnableInitially(); !errors.Is(err, ErrRootExists) || s.Enabled() {
		t.Errorf("got %v, want %v", err, ErrRootExists)
	}
}
