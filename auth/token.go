package auth

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// tokenKeySize is the size of the key by which simple tokens are signed.
	tokenKeySize = 32
	// clockSkew is how much the wall clocks of two nodes may differ, for tokens without a cluster time.
	clockSkew = time.Minute
	// clusterSkew is how much their cluster times may differ.
	clusterSkew = time.Second
	// tokenLife is how long tokens are good if the configuration does not say.
	tokenLife = 5 * time.Minute
	// knownMax bounds what the known tokens take in memory, in bytes.
	knownMax = 32 << 20
)

// NewTokenKey returns a random key for the command AuthEnable.
func NewTokenKey() []byte {
	key := make([]byte, tokenKeySize)
	rand.Read(key) // never fails
	return key
}

// Tokens issues tokens and identifies clients by them. It is safe for concurrent use.
type Tokens struct {
	// Node is the name of this node. Its simple tokens carry it.
	Node string
	// ClusterTime, if not nil, returns a time on which all nodes agree and which never goes back. Simple tokens then
	// expire by it instead of the wall clock. Set it before the first use.
	ClusterTime func() time.Time
	// Ahead, if not nil, is called when a simple token without a cluster time is rejected because it was issued too far
	// in the future. It must not block.
	Ahead func(node string, by time.Duration)

	scheme scheme // nil: there are no tokens
	now    func() time.Time
	known  known
}

// scheme is a kind of token.
type scheme interface {
	issue(c *Copy, user, node string, now time.Time) (string, error)
	// read checks a token's signature and time, and returns what it says.
	read(c *Copy, token string, now time.Time) (*grant, error)
	// key is what signatures are checked by, if it can change.
	key(c *Copy) []byte
}

// grant is what a token with a right signature says.
type grant struct {
	Identity
	key    []byte        // the scheme's key when the signature was checked
	extend time.Duration // each use makes the token good for this time; 0: it ends at its time
	until  atomic.Int64  // unix time in nanoseconds
}

// NewTokens returns the tokens that etcd's flag --auth-token describes: "simple", "jwt,…" with its options,
// or "" for none. The life is that of simple tokens; 0 is the default.
func NewTokens(spec string, life time.Duration, now func() time.Time) (*Tokens, error) {
	kind, options, err := splitSpec(spec)
	if err != nil {
		return nil, fmt.Errorf("auth token %q: %w", spec, err)
	}
	if life <= 0 {
		life = tokenLife
	}
	t := &Tokens{now: now, known: known{max: knownMax}}
	switch kind {
	case "":
	case "simple":
		t.scheme = &simple{life: life, owner: t}
	case "jwt":
		if t.scheme, err = newJWT(options, now); err != nil {
			return nil, fmt.Errorf("auth token %q: %w", spec, err)
		}
	default:
		return nil, fmt.Errorf("invalid auth token %q: expected type simple or jwt", spec)
	}
	return t, nil
}

// expiryTime returns the time by which tokens expire. That of a JWT is the wall time, which other programs check too.
func (t *Tokens) expiryTime() time.Time {
	if _, ok := t.scheme.(*simple); ok && t.ClusterTime != nil {
		return t.ClusterTime()
	}
	return t.now()
}

// Warnings describes the options that were ignored.
func (t *Tokens) Warnings() []string {
	if j, ok := t.scheme.(*jwtTokens); ok {
		return j.warnings
	}
	return nil
}

// splitSpec splits a type from its options, which are pairs name=value.
func splitSpec(spec string) (kind string, options map[string]string, err error) {
	kind, rest, more := strings.Cut(spec, ",")
	options = map[string]string{}
	for more {
		var option string
		option, rest, more = strings.Cut(rest, ",")
		name, value, ok := strings.Cut(option, "=")
		if _, twice := options[name]; !ok || twice || strings.Contains(value, "=") {
			return "", nil, fmt.Errorf("invalid or duplicate option %q: expected name=value", option)
		}
		options[name] = value
	}
	return kind, options, nil
}

// Issue returns a token for a user whose password was right by the same copy.
func (t *Tokens) Issue(c *Copy, user string) (string, error) {
	if !c.Enabled() {
		return "", rpctypes.ErrGRPCAuthNotEnabled
	}
	if u := c.User(user); t.scheme == nil || u == nil || u.GetNoPassword() {
		return "", rpctypes.ErrGRPCAuthFailed
	}
	now := t.expiryTime()
	token, err := t.scheme.issue(c, user, t.Node, now)
	if err != nil {
		return "", err
	}
	// This node knows when the token was issued, so it can end it without an allowance for other clocks.
	if g, err := t.scheme.read(c, token, now); err == nil {
		t.known.add(token, g, now)
	}
	return token, nil
}

// Identify returns the client that has a token. While auth is off it looks at nothing, and the client has no
// identity.
func (t *Tokens) Identify(c *Copy, token string) (Identity, error) {
	if !c.Enabled() {
		return Identity{}, nil
	}
	if t.scheme == nil {
		return Identity{}, rpctypes.ErrGRPCInvalidAuthToken
	}
	now := t.expiryTime()
	g := t.known.get(token)
	if g == nil || !bytes.Equal(g.key, t.scheme.key(c)) {
		var err error
		if g, err = t.scheme.read(c, token, now); err != nil {
			if early := (*earlyError)(nil); errors.As(err, &early) && t.Ahead != nil {
				t.Ahead(early.node, early.by)
			}
			return Identity{}, rpctypes.ErrGRPCInvalidAuthToken
		}
		t.known.add(token, g, now)
	}
	if !g.use(now) {
		return Identity{}, rpctypes.ErrGRPCInvalidAuthToken
	}
	return g.Identity, c.Alive(g.Identity)
}

// use reports whether the token is still good, and extends its life.
func (g *grant) use(now time.Time) bool {
	at, until := now.UnixNano(), g.until.Load()
	if at > until {
		return false
	}
	// Many processors may use one token, so the time is not written each time.
	if longer := at + int64(g.extend); longer-until > int64(g.extend/64) {
		g.until.Store(longer)
	}
	return true
}

// known has the tokens that were seen and may still be good. So a signature is checked once, and each node
// remembers when a simple token was last used.
type known struct {
	tokens sync.Map // string → *grant
	max    int

	mu   sync.Mutex
	size int // guarded by mu: weight of tokens
}

func knownWeight(token string) int { return 300 + len(token) }

func (k *known) get(token string) *grant {
	g, ok := k.tokens.Load(token)
	if !ok {
		return nil
	}
	return g.(*grant)
}

func (k *known) add(token string, g *grant, now time.Time) {
	n := knownWeight(token)
	if n > k.max/64 {
		return // it is checked each time
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, replaced := k.tokens.Swap(token, g); replaced {
		return
	}
	if k.size += n; k.size > k.max {
		k.shrink(now)
	}
}

// shrink removes what no node takes any more. If that is not enough, the tokens go that end first.
func (k *known) shrink(now time.Time) {
	type old struct {
		token string
		until int64
	}
	var all []old
	k.size = 0
	k.tokens.Range(func(token, g any) bool {
		o := old{token.(string), g.(*grant).until.Load()}
		// A token that has ended here is kept while read would still take it.
		if o.until < now.Add(-2*clockSkew).UnixNano() {
			k.tokens.Delete(token)
			return true
		}
		k.size += knownWeight(o.token)
		all = append(all, o)
		return true
	})
	slices.SortFunc(all, func(a, b old) int { return cmp.Compare(a.until, b.until) })
	for _, o := range all {
		if k.size <= k.max/4*3 {
			return
		}
		k.tokens.Delete(o.token)
		k.size -= knownWeight(o.token)
	}
}

// simple is etcd's kind "simple". A token has the user, the node, the auth revision and the time, and a
// signature of these by a key that all nodes have:
//
//	base64(user).base64(node NUL cluster-time).revision.seconds.base64(HMAC-SHA256)
//
// So every node takes it, and none has to store it. Release 0.3.0 issues no cluster time, takes it for part of the
// node's name, and goes by the wall time in seconds.
type simple struct {
	life  time.Duration
	owner *Tokens
}

var encoding = base64.RawURLEncoding

func (s *simple) key(c *Copy) []byte { return c.state.GetTokenKey() }

func (s *simple) issue(c *Copy, user, node string, now time.Time) (string, error) {
	if len(s.key(c)) < tokenKeySize {
		return "", status.Error(codes.Unavailable, "pontoon: the token signing key is not available yet: try again")
	}
	if s.owner.ClusterTime != nil {
		node += "\x00" + strconv.FormatInt(now.UnixMilli(), 16)
	}
	names := encoding.EncodeToString([]byte(user)) + "." + encoding.EncodeToString([]byte(node))
	text := fmt.Sprintf("%s.%x.%x", names, c.Revision(), s.owner.now().Unix())
	return text + "." + encoding.EncodeToString(s.sign(c, text)), nil
}

func (s *simple) sign(c *Copy, text string) []byte {
	mac := hmac.New(sha256.New, s.key(c))
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

var (
	errBadToken = errors.New("invalid token signature")
	errOldToken = errors.New("the token has expired")
)

// earlyError says that a token was issued in the future.
type earlyError struct {
	node string
	by   time.Duration
}

func (e *earlyError) Error() string {
	return fmt.Sprintf("the clock of node %s is %v ahead", e.node, e.by)
}

func (s *simple) read(c *Copy, token string, now time.Time) (*grant, error) {
	end := strings.LastIndexByte(token, '.')
	if end < 0 || len(s.key(c)) < tokenKeySize {
		return nil, errBadToken
	}
	text := token[:end]
	if mac, err := encoding.DecodeString(token[end+1:]); err != nil || !hmac.Equal(mac, s.sign(c, text)) {
		return nil, errBadToken
	}
	fields := strings.Split(text, ".")
	if len(fields) != 4 {
		return nil, errBadToken
	}
	user, err1 := encoding.DecodeString(fields[0])
	node, err2 := encoding.DecodeString(fields[1])
	revision, err3 := strconv.ParseUint(fields[2], 16, 64)
	seconds, err4 := strconv.ParseInt(fields[3], 16, 64)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return nil, err
	}
	if err := s.checkAge(string(node), time.Unix(seconds, 0), now); err != nil {
		return nil, err
	}
	g := &grant{Identity: Identity{string(user), revision}, key: s.key(c), extend: s.life}
	g.until.Store(now.Add(s.life).UnixNano())
	return g, nil
}

// checkAge returns an error if a token that this node has not seen yet has expired.
func (s *simple) checkAge(issuer string, issuedWall, now time.Time) error {
	node, stamp, _ := strings.Cut(issuer, "\x00")
	age, skew := s.owner.now().Sub(issuedWall), clockSkew
	// A stamp far in the future says nothing about the age: its issuer may never have shared its time with this node.
	if ms, err := strconv.ParseInt(stamp, 16, 64); err == nil && s.owner.ClusterTime != nil && time.UnixMilli(ms).Sub(now) <= clockSkew {
		age, skew = max(0, now.Sub(time.UnixMilli(ms))), clusterSkew // a node that lags will catch up
	}
	switch {
	case age < -skew:
		return &earlyError{node, -age}
	case age > s.life+skew:
		return errOldToken
	}
	return nil
}
