package auth

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/turns"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
)

func TestPasswords(t *testing.T) {
	p := NewPasswords(bcrypt.MinCost)
	hash, err := p.Hash(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	s := withUsers(t)
	build(t, s, userAdd("empty"), password("empty", string(hash)), userAdd("broken"), password("broken", "x"))
	c := copyOf(s)
	for _, test := range []struct {
		user, password string
		good           bool
	}{
		{"u", "secret", true}, {"u", "Secret", false}, {"u", "", false},
		{"empty", "", true}, {"empty", "x", false}, {"", "", false}, {"x", "secret", false},
		{"cert", "", false}, {"cert", "secret", false}, {"broken", "", false}, {"broken", "x", false},
	} {
		for range 2 { // the second time by what is remembered
			var want error
			if !test.good {
				want = rpctypes.ErrGRPCAuthFailed
			}
			if err := p.Check(t.Context(), c, "", test.user, test.password); err != want {
				t.Errorf("user %q, password %q: %v, want %v", test.user, test.password, err, want)
			}
		}
	}
	if err := p.Check(t.Context(), nil, "", "u", "secret"); err != rpctypes.ErrGRPCAuthNotEnabled {
		t.Errorf("while auth is off: %v", err)
	}
	build(t, s, password("u", string(hash)))
	if err := p.Check(t.Context(), copyOf(s), "", "u", "secret"); err != rpctypes.ErrGRPCAuthFailed {
		t.Errorf("the old password: %v", err)
	}
	_, err = p.Hash(t.Context(), strings.Repeat("secret", 13))
	if text := fmt.Sprint(err); strings.Contains(text, "secret") || !strings.Contains(text, "72 bytes") {
		t.Errorf("a long password: %v", err)
	}
}

// TestRemembered checks that a password which was right costs no second bcrypt.
func TestRemembered(t *testing.T) {
	p := NewPasswords(bcrypt.MinCost)
	c := copyOf(withUsers(t))
	if err := p.Check(t.Context(), c, "", "u", "secret"); err != nil {
		t.Fatal(err)
	}
	p.turns = turns.New(0) // a compare would wait for its turn
	done, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.Check(done, c, "", "u", "secret"); err != nil {
		t.Errorf("the second time: %v", err)
	}
	if err := p.Check(done, c, "", "u", "other"); !errors.Is(err, context.Canceled) {
		t.Errorf("another password: %v", err)
	}
	for i := range rememberedMax + 10 {
		p.remember(&pontoonpb.AuthUser{Name: fmt.Sprint(i)}, nil)
	}
	if n := len(p.remembered); n != rememberedMax {
		t.Errorf("%d users are remembered", n)
	}
}

// TestRefusalsTakeAsLong counts the rounds of bcrypt for refusals with and without a user, also for one whose
// hash is from a time of a lower cost. Each must take what hashing at the configured cost takes.
func TestRefusalsTakeAsLong(t *testing.T) {
	const cost = 12
	s := withUsers(t) // user u has the lowest cost
	build(t, s, userAdd("v"), password("v", string(dummyHash(cost))))
	build(t, s, userAdd("broken"), password("broken", "x"))
	p := NewPasswords(cost)
	rounds := 0
	p.match = func(hash, password []byte) error {
		cost, err := bcrypt.Cost(hash)
		if err != nil {
			return err
		}
		rounds += 1 << cost
		return bcrypt.ErrMismatchedHashAndPassword
	}
	for _, user := range []string{"u", "v", "broken", "cert", "x", ""} {
		rounds = 0
		if err := p.Check(t.Context(), copyOf(s), "", user, "wrong"); err != rpctypes.ErrGRPCAuthFailed {
			t.Errorf("user %q: %v", user, err)
		}
		if rounds != 1<<cost {
			t.Errorf("a refusal of user %q takes %d rounds, not %d", user, rounds, 1<<cost)
		}
	}
	// bcrypt must not notice before its work is done that the hash is no real one.
	if err := bcrypt.CompareHashAndPassword(dummyHash(4), nil); err != bcrypt.ErrMismatchedHashAndPassword {
		t.Error(err)
	}
}
