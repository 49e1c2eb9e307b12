package auth

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// clock is a node's clock that tests set.
type clock struct {
	mu sync.Mutex
	at time.Time
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.at
}

func (c *clock) pass(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = c.at.Add(d)
}

func newClock() *clock { return &clock{at: time.Date(2030, 1, 2, 3, 4, 5, 6, time.UTC)} }

// newTokens returns the tokens of one node.
func newTokens(t testing.TB, spec string, c *clock) *Tokens {
	t.Helper()
	tokens, err := NewTokens(spec, 0, c.now)
	if err != nil {
		t.Fatal(err)
	}
	return tokens
}

// withUsers returns a state with auth on and the users root, u and cert, the last one without password.
func withUsers(t testing.TB) *State {
	s := build(t, NewState(), userAdd("root"), give("root", "root"), userAdd("u"), userWithout("cert"))
	return build(t, s, enable)
}

func issue(t testing.TB, tokens *Tokens, c *Copy, user string) string {
	t.Helper()
	token, err := tokens.Issue(c, user)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// identify checks to which user a token belongs, or with which error it is refused.
func identify(t *testing.T, tokens *Tokens, c *Copy, token string, want any) {
	t.Helper()
	id, err := tokens.Identify(c, token)
	switch want := want.(type) {
	case error:
		if err != want {
			t.Errorf("user %q, error %v; want %v", id.User, err, want)
		}
	default:
		if err != nil || id.User != want {
			t.Errorf("user %q, error %v; want user %q", id.User, err, want)
		}
	}
}

// jwtSpec returns a configuration of JWT with a new secret.
func jwtSpec(t testing.TB) string {
	return "jwt,sign-method=HS256,priv-key=" + writeFile(t, []byte(rand.Text()))
}

func writeFile(t testing.TB, text []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestTokens has what holds for both kinds: tokens are good on every node, until they expire or the user is
// another one.
func TestTokens(t *testing.T) {
	for kind, spec := range map[string]string{"simple": "simple", "jwt": jwtSpec(t)} {
		t.Run(kind, func(t *testing.T) {
			s := withUsers(t)
			c := copyOf(s)
			time1, time2 := newClock(), newClock()
			node1, node2 := newTokens(t, spec, time1), newTokens(t, spec, time2)
			root, u := issue(t, node1, c, "root"), issue(t, node1, c, "u")
			for _, node := range []*Tokens{node1, node2, node2} {
				identify(t, node, c, root, "root")
				identify(t, node, c, u, "u")
				for _, bad := range []string{"", ".", "x", u + "x", u[1:], u[:len(u)-1], strings.ToUpper(u)} {
					identify(t, node, c, bad, rpctypes.ErrGRPCInvalidAuthToken)
				}
			}
			build(t, s, userDelete("u"))
			gone := copyOf(s)
			build(t, s, userAdd("u"), password("root", testHash))
			for _, c := range []*Copy{gone, copyOf(s)} {
				identify(t, node1, c, u, rpctypes.ErrGRPCAuthOldRevision)
				identify(t, node2, c, u, rpctypes.ErrGRPCAuthOldRevision)
			}
			identify(t, node2, copyOf(s), root, rpctypes.ErrGRPCAuthOldRevision)
			identify(t, node2, copyOf(s), issue(t, node1, copyOf(s), "root"), "root")
			// An older copy does not know of the new password yet, and takes its tokens.
			identify(t, node2, c, issue(t, node1, copyOf(s), "root"), "root")

			time1.pass(tokenLife + 2*time.Minute)
			time2.pass(tokenLife + 2*time.Minute)
			identify(t, node1, c, root, rpctypes.ErrGRPCInvalidAuthToken)
			identify(t, newTokens(t, spec, time1), c, root, rpctypes.ErrGRPCInvalidAuthToken)
		})
	}
}

func TestIssue(t *testing.T) {
	s := withUsers(t)
	c := copyOf(s)
	for kind, spec := range map[string]string{"simple": "simple", "jwt": jwtSpec(t)} {
		tokens := newTokens(t, spec, newClock())
		for _, user := range []string{"", "x", "cert"} {
			if token, err := tokens.Issue(c, user); err != rpctypes.ErrGRPCAuthFailed {
				t.Errorf("%s: a token for user %q: %q, %v", kind, user, token, err)
			}
		}
		if _, err := tokens.Issue(nil, "u"); err != rpctypes.ErrGRPCAuthNotEnabled {
			t.Errorf("%s: a token while auth is off: %v", kind, err)
		}
		identify(t, tokens, nil, "nonsense", "")
	}
	none := newTokens(t, "", newClock())
	if _, err := none.Issue(c, "u"); err != rpctypes.ErrGRPCAuthFailed {
		t.Errorf("a token without a kind: %v", err)
	}
	identify(t, none, c, "x", rpctypes.ErrGRPCInvalidAuthToken)
}

// TestTokenKey checks that simple tokens end when auth is turned off, and that there is no empty key.
func TestTokenKey(t *testing.T) {
	s := withUsers(t)
	tokens := newTokens(t, "simple", newClock())
	before := copyOf(s)
	token := issue(t, tokens, before, "u")
	build(t, s, disable, enable)
	identify(t, tokens, copyOf(s), token, rpctypes.ErrGRPCInvalidAuthToken)
	identify(t, tokens, before, token, "u")

	restored, err := FromEtcd(true, 9, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	restored.users["u"] = s.users["u"]
	c := copyOf(restored)
	if _, err := tokens.Issue(c, "u"); status.Code(err) != codes.Unavailable {
		t.Errorf("a token without a key: %v", err)
	}
	keyless := &simple{life: tokenLife}
	text := "dQ..9." + fmt.Sprintf("%x", newClock().now().Unix())
	forged := text + "." + encoding.EncodeToString(keyless.sign(c, text))
	identify(t, tokens, c, forged, rpctypes.ErrGRPCInvalidAuthToken)
}

// TestClocks uses tokens on a node whose clock differs from the issuer's.
func TestClocks(t *testing.T) {
	for kind, spec := range map[string]string{"simple": "simple", "jwt": jwtSpec(t)} {
		for _, test := range []struct {
			ahead, after time.Duration // the issuer's clock, and when the token is used
			good         bool
		}{
			{time.Minute, 0, true},
			{-time.Minute, 0, true},
			// It looks a minute too old. A JWT says when it ends, and nothing is added to that.
			{-time.Minute, tokenLife - time.Second, kind == "simple"},
			{time.Minute, tokenLife - time.Second, true},
			{-time.Minute, tokenLife + time.Second, false},
			{time.Minute + 2*time.Second, 0, kind == "jwt"}, // a JWT does not say when it was issued
		} {
			c := copyOf(withUsers(t))
			theirs, ours := newClock(), newClock()
			theirs.pass(test.ahead)
			issuer, node := newTokens(t, spec, theirs), newTokens(t, spec, ours)
			issuer.Node = "n1"
			var ahead []string
			node.Ahead = func(name string, by time.Duration) {
				ahead = append(ahead, fmt.Sprint(name, by > time.Minute))
			}
			token := issue(t, issuer, c, "u")
			ours.pass(test.after)
			if _, err := node.Identify(c, token); (err == nil) != test.good {
				t.Errorf("%s: issuer ahead by %v, used after %v: %v", kind, test.ahead, test.after, err)
			}
			if early := !test.good && test.ahead > 0; early != (fmt.Sprint(ahead) == "[n1true]") {
				t.Errorf("%s: issuer ahead by %v: reported %v", kind, test.ahead, ahead)
			}
		}
	}
}

// TestClusterTime: with a cluster time, neither the skew nor the steps of wall clocks affect simple tokens.
func TestClusterTime(t *testing.T) {
	c := copyOf(withUsers(t))
	for _, skew := range []time.Duration{2 * time.Minute, -10 * time.Minute, 1e5 * time.Hour, -1e5 * time.Hour} {
		shared, theirs, ours := newClock(), newClock(), newClock()
		shared.pass(1000 * time.Hour)
		node := func(wall *clock) *Tokens {
			tokens := newTokens(t, "simple", wall)
			tokens.ClusterTime = shared.now
			return tokens
		}
		issuer, other, earlier := node(theirs), node(ours), newTokens(t, "simple", ours)
		identify(t, earlier, c, issue(t, issuer, c, "root"), "root")
		identify(t, other, c, issue(t, earlier, c, "root"), "root")

		theirs.pass(skew)
		token := issue(t, issuer, c, "u")
		identify(t, other, c, token, "u")
		for _, want := range []any{"u", rpctypes.ErrGRPCInvalidAuthToken} {
			theirs.pass(skew)
			ours.pass(-skew)
			shared.pass(tokenLife - time.Second)
			for _, tokens := range []*Tokens{issuer, other, node(ours)} {
				identify(t, tokens, c, token, want)
			}
			shared.pass(3 * time.Second)
			identify(t, node(ours), c, token, rpctypes.ErrGRPCInvalidAuthToken)
		}
	}
}

// TestUnsharedClusterTime: nodes cannot exchange their times while the voters run release 0.3.0. The tokens of one whose
// time is far ahead must still expire elsewhere.
func TestUnsharedClusterTime(t *testing.T) {
	c, wall, ahead := copyOf(withUsers(t)), newClock(), newClock()
	ahead.pass(1000 * time.Hour)
	node := func(cluster *clock) *Tokens {
		tokens := newTokens(t, "simple", wall)
		tokens.ClusterTime = cluster.now
		return tokens
	}
	token := issue(t, node(ahead), c, "u")
	identify(t, node(wall), c, token, "u")
	wall.pass(time.Hour)
	identify(t, node(wall), c, token, rpctypes.ErrGRPCInvalidAuthToken)
}

// TestRenewalByUse checks that each use makes a simple token good for its whole life again, but only on that
// node.
func TestRenewalByUse(t *testing.T) {
	c := copyOf(withUsers(t))
	clock := newClock()
	node1, node2 := newTokens(t, "simple", clock), newTokens(t, "simple", clock)
	token := issue(t, node1, c, "u")
	for range 10 {
		clock.pass(tokenLife * 9 / 10)
		identify(t, node1, c, token, "u")
	}
	identify(t, node2, c, token, rpctypes.ErrGRPCInvalidAuthToken)
	clock.pass(tokenLife + time.Nanosecond)
	identify(t, node1, c, token, rpctypes.ErrGRPCInvalidAuthToken)

	// A node that issued a token ends it in time, without a minute for other clocks.
	token = issue(t, node1, c, "u")
	clock.pass(tokenLife + time.Second)
	identify(t, node1, c, token, rpctypes.ErrGRPCInvalidAuthToken)
	node1.known.shrink(clock.now())
	identify(t, node1, c, token, rpctypes.ErrGRPCInvalidAuthToken)
	identify(t, node2, c, token, "u")

	jwt := newTokens(t, jwtSpec(t), clock)
	token = issue(t, jwt, c, "u")
	clock.pass(tokenLife - time.Second)
	identify(t, jwt, c, token, "u")
	clock.pass(2 * time.Second)
	identify(t, jwt, c, token, rpctypes.ErrGRPCInvalidAuthToken)
}

// TestKnownTokens fills the memory for tokens. Those in use must stay.
func TestKnownTokens(t *testing.T) {
	c := copyOf(withUsers(t))
	clock := newClock()
	tokens := newTokens(t, "simple", clock)
	tokens.known.max = 100 * knownWeight(strings.Repeat("x", 64))
	used := issue(t, tokens, c, "u")
	for range 1000 {
		clock.pass(time.Second)
		issue(t, tokens, c, "u")
		identify(t, tokens, c, used, "u")
		if tokens.known.size > tokens.known.max {
			t.Fatalf("the tokens take %d bytes", tokens.known.size)
		}
	}
	size := 0
	tokens.known.tokens.Range(func(token, _ any) bool { size += knownWeight(token.(string)); return true })
	if size != tokens.known.size || size < tokens.known.max/2 {
		t.Errorf("the tokens take %d bytes, but %d are counted", size, tokens.known.size)
	}
}

// TestForeignJWT has claims that this package would not write.
func TestForeignJWT(t *testing.T) {
	s := withUsers(t)
	c := copyOf(s)
	clock := newClock()
	secret := []byte(rand.Text())
	tokens := newTokens(t, "jwt,sign-method=HS256,priv-key="+writeFile(t, secret), clock)
	exp := clock.now().Add(time.Minute).Unix()
	sign := func(method jwt.SigningMethod, key any, claims jwt.MapClaims) string {
		token, err := jwt.NewWithClaims(method, claims).SignedString(key)
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	for _, test := range []struct {
		claims jwt.MapClaims
		want   any
	}{
		{jwt.MapClaims{"username": "u", "revision": s.Revision(), "exp": exp}, "u"},
		{jwt.MapClaims{"username": "u", "revision": 1e300, "exp": exp}, "u"},
		{jwt.MapClaims{"username": "u", "revision": s.Revision()}, "u"}, // as in etcd, it never expires
		{jwt.MapClaims{"username": "u", "revision": s.Revision(), "exp": 1e10}, "u"},
		{jwt.MapClaims{"username": "u", "revision": 1, "exp": exp}, rpctypes.ErrGRPCAuthOldRevision},
		{jwt.MapClaims{"username": "x", "revision": 1e300, "exp": exp}, rpctypes.ErrGRPCAuthOldRevision},
		{jwt.MapClaims{"username": "u", "revision": -1, "exp": exp}, rpctypes.ErrGRPCInvalidAuthToken},
		{jwt.MapClaims{"username": "u", "exp": exp}, rpctypes.ErrGRPCInvalidAuthToken},
		{jwt.MapClaims{"revision": 99, "exp": exp}, rpctypes.ErrGRPCInvalidAuthToken},
		{jwt.MapClaims{"username": 7, "revision": 99, "exp": exp}, rpctypes.ErrGRPCInvalidAuthToken},
		{jwt.MapClaims{"username": "u", "revision": 99, "exp": "soon"}, rpctypes.ErrGRPCInvalidAuthToken},
	} {
		token := sign(jwt.SigningMethodHS256, secret, test.claims)
		identify(t, tokens, c, token, test.want)
		identify(t, tokens, c, token, test.want)
	}
	good := jwt.MapClaims{"username": "root", "revision": 99, "exp": exp}
	identify(t, tokens, c, sign(jwt.SigningMethodHS512, secret, good), rpctypes.ErrGRPCInvalidAuthToken)
	foreign := sign(jwt.SigningMethodHS256, []byte("other"), good)
	identify(t, tokens, c, foreign, rpctypes.ErrGRPCInvalidAuthToken)
	none := sign(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, good)
	identify(t, tokens, c, none, rpctypes.ErrGRPCInvalidAuthToken)
}

// keyFiles writes a key pair as PEM.
func keyFiles(t *testing.T, private any, public any) (privatePath, publicPath string) {
	t.Helper()
	a, err1 := x509.MarshalPKCS8PrivateKey(private)
	b, err2 := x509.MarshalPKIXPublicKey(public)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	privatePath = writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: a}))
	return privatePath, writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: b}))
}

func TestJWTKeys(t *testing.T) {
	c := copyOf(withUsers(t))
	ec, err1 := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	ec2, err2 := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	rs, err3 := rsa.GenerateKey(rand.Reader, 2048)
	edPublic, ed, err4 := ed25519.GenerateKey(rand.Reader)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		t.Fatal(err)
	}
	ecPriv, ecPub := keyFiles(t, ec, ec.Public())
	ec2Priv, ec2Pub := keyFiles(t, ec2, ec2.Public())
	rsPriv, rsPub := keyFiles(t, rs, rs.Public())
	edPriv, edPub := keyFiles(t, ed, edPublic)
	for method, keys := range map[string][2]string{
		"ES256": {ecPriv, ecPub}, "EdDSA": {edPriv, edPub},
		"RS256": {rsPriv, rsPub}, "PS384": {rsPriv, rsPub},
	} {
		spec := "jwt,sign-method=" + method + ",priv-key=" + keys[0]
		signer := newTokens(t, spec, newClock())
		token := issue(t, signer, c, "u")
		identify(t, newTokens(t, spec+",pub-key="+keys[1]+",ttl=10m", newClock()), c, token, "u")
		verifier := newTokens(t, "jwt,sign-method="+method+",pub-key="+keys[1], newClock())
		identify(t, verifier, c, token, "u")
		if _, err := verifier.Issue(c, "u"); err != errVerifyOnly {
			t.Errorf("%s: a token by a public key: %v", method, err)
		}
	}
	for spec, want := range map[string]string{
		"bearer":                      "simple or jwt",
		"jwt":                         `invalid sign-method ""`,
		"jwt,sign-method=none":        `invalid sign-method "none"`,
		"jwt,sign-method":             "name=value",
		"jwt,ttl=1m,ttl=2m":           "duplicate option",
		"jwt,sign-method=HS256":       "priv-key is missing",
		"jwt,sign-method=RS256":       "expected at least one key file",
		"jwt,signmethod=RS256":        "priv-key, pub-key, sign-method, ttl",
		"jwt,sign-method=RS256,ttl=5": "expected a duration",
		"jwt,sign-method=RS256,priv-key=/no/file":                         "no such file",
		"jwt,sign-method=RS256,priv-key=" + ecPriv:                        "priv-key",
		"jwt,sign-method=ES256,priv-key=" + ec2Priv:                       "invalid priv-key for sign-method",
		"jwt,sign-method=ES256,pub-key=" + rsPub:                          "pub-key",
		"jwt,sign-method=ES256,priv-key=" + ecPriv + ",pub-key=" + edPub:  "pub-key",
		"jwt,sign-method=ES256,priv-key=" + ecPriv + ",pub-key=" + ec2Pub: "do not match",
	} {
		if _, err := NewTokens(spec, 0, time.Now); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", spec, err, want)
		}
	}
}

func BenchmarkIdentify(b *testing.B) {
	c := copyOf(withUsers(b))
	for kind, spec := range map[string]string{"simple": "simple", "jwt": jwtSpec(b)} {
		tokens, err := NewTokens(spec, 0, time.Now)
		if err != nil {
			b.Fatal(err)
		}
		token := issue(b, tokens, c, "u")
		b.Run("a known token/"+kind, func(b *testing.B) {
			for b.Loop() {
				if _, err := tokens.Identify(c, token); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run("a new token/"+kind, func(b *testing.B) {
			for b.Loop() {
				if _, err := tokens.scheme.read(c, token, time.Now()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
