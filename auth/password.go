package auth

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"runtime"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/turns"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// passwordMax is the length of the longest password.
const passwordMax = 72

// rememberedMax bounds the users whose password is remembered.
const rememberedMax = 65536

// Passwords hashes and compares passwords. bcrypt takes some 50 ms of a processor for each. So it gets half
// of the processors at most, and clients take turns. Passwords is safe for concurrent use.
type Passwords struct {
	cost  int
	key   []byte // of this process, for remembered
	turns *turns.Slots
	match func(hash, password []byte) error // bcrypt.CompareHashAndPassword

	mu sync.Mutex
	// remembered has, by user, the passwords that were right; guarded by mu. clientv3 authenticates before
	// each stream that it opens.
	remembered map[string]proof
}

// proof says that a password was right.
type proof struct {
	since uint64 // AuthUser.since when it was
	mac   []byte // of the password, by Passwords.key
}

// NewPasswords returns Passwords that hash at a cost. As in etcd, an impossible cost means the default.
func NewPasswords(cost int) *Passwords {
	if cost < bcrypt.MinCost || cost > bcrypt.MaxCost {
		cost = bcrypt.DefaultCost
	}
	return &Passwords{
		cost: cost, key: NewTokenKey(), turns: turns.New(max(1, runtime.GOMAXPROCS(0)/2)), match: bcrypt.CompareHashAndPassword,
		remembered: map[string]proof{},
	}
}

// CheckPassword returns etcd's error for a password that bcrypt does not take.
func CheckPassword(password string) error {
	if len(password) > passwordMax {
		return status.Error(codes.Unknown, bcrypt.ErrPasswordTooLong.Error())
	}
	return nil
}

// Hash returns bcrypt's hash of a password. UserAdd and UserChangePassword carry it in base64.
func (p *Passwords) Hash(ctx context.Context, password string) ([]byte, error) {
	if err := p.turns.Wait(ctx, "", ""); err != nil {
		return nil, err
	}
	defer p.turns.Done()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), p.cost)
	if err != nil {
		return nil, status.Error(codes.Unknown, err.Error()) // etcd's code; the text has no password
	}
	return hash, nil
}

// Rehash is Hash for a user whose hash is current. If that is a hash of the same password at today's cost, it is
// returned, so that nodes can tell that the password has not changed.
func (p *Passwords) Rehash(ctx context.Context, current []byte, password string) ([]byte, error) {
	if cost, err := bcrypt.Cost(current); err == nil && cost == p.cost && len(password) <= passwordMax {
		if err := p.turns.Wait(ctx, "", ""); err != nil {
			return nil, err
		}
		same := p.match(current, []byte(password)) == nil
		p.turns.Done()
		if same {
			return current, nil
		}
	}
	return p.Hash(ctx, password)
}

// Check returns nil if the user has the password. The error and the time that it takes are the same whether
// the password is wrong, the user has none, or there is no such user. Tokens.Issue must get the same copy.
func (p *Passwords) Check(ctx context.Context, c *Copy, address, name, password string) error {
	if !c.Enabled() {
		return rpctypes.ErrGRPCAuthNotEnabled
	}
	u := c.User(name)
	mac := p.mac(name, password)
	if p.remembers(u, mac) {
		return nil
	}
	if err := p.turns.Wait(ctx, address, name); err != nil {
		return err
	}
	defer p.turns.Done()
	if p.remembers(u, mac) { // the same password was compared while this request waited
		return nil
	}
	if !p.compare(u.GetPassword(), []byte(password)) {
		return rpctypes.ErrGRPCAuthFailed
	}
	p.remember(u, mac)
	return nil
}

// compare reports whether a password has a hash, which is empty if there is none. A refusal takes as long as
// hashing at today's cost, even if the hash had a lower one.
func (p *Passwords) compare(hash, password []byte) bool {
	cost, err := bcrypt.Cost(hash)
	if err != nil {
		hash, cost = dummyHash(p.cost), p.cost
	}
	if p.match(hash, password) == nil {
		return err == nil
	}
	for ; cost < p.cost; cost++ { // each step doubles the time, so that the sum is that of p.cost
		_ = p.match(dummyHash(cost), password)
	}
	return false
}

// dummyHash returns a hash of no known password.
func dummyHash(cost int) []byte {
	return fmt.Appendf(nil, "$2a$%02d$%s", cost, strings.Repeat("x", 53))
}

func (p *Passwords) mac(name, password string) []byte {
	mac := hmac.New(sha256.New, p.key)
	fmt.Fprintf(mac, "%d %s%s", len(name), name, password)
	return mac.Sum(nil)
}

func (p *Passwords) remembers(u *pontoonpb.AuthUser, mac []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	known, ok := p.remembered[u.GetName()]
	return ok && known.since == u.GetSince() && hmac.Equal(known.mac, mac)
}

func (p *Passwords) remember(u *pontoonpb.AuthUser, mac []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.remembered) >= rememberedMax {
		for name := range p.remembered {
			delete(p.remembered, name) // any one
			break
		}
	}
	p.remembered[u.GetName()] = proof{u.GetSince(), mac}
}
