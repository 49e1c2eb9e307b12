package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// errVerifyOnly is etcd's answer if there is only a public key, with the code that etcd's has.
var errVerifyOnly = status.Error(codes.Unknown, "auth: token signing attempted with verify-only key")

// jwtTokens is etcd's kind "jwt". The claims are etcd's, too: username, revision and exp.
type jwtTokens struct {
	method    jwt.SigningMethod
	signKey   any // nil: tokens come from elsewhere, and are only checked
	verifyKey any
	life      time.Duration
	parser    *jwt.Parser
	warnings  []string // about options that etcd tolerates, and that are ignored
}

// lastTime is about the last one that has a number of nanoseconds.
var lastTime = time.Date(2262, 1, 1, 0, 0, 0, 0, time.UTC)

// jwtOptions are the options of etcd's --auth-token=jwt.
var jwtOptions = []string{"priv-key", "pub-key", "sign-method", "ttl"}

func newJWT(options map[string]string, now func() time.Time) (*jwtTokens, error) {
	t := &jwtTokens{life: tokenLife, method: jwt.GetSigningMethod(options["sign-method"])}
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if !slices.Contains(jwtOptions, name) {
			t.warnings = append(t.warnings,
				fmt.Sprintf("ignoring unknown JWT option %q: expected one of %s", name, strings.Join(jwtOptions, ", ")))
		}
	}
	if t.method == nil || t.method == jwt.SigningMethodNone {
		return nil, fmt.Errorf("invalid sign-method %q: expected a method such as RS256 (the options are %s)",
			options["sign-method"], strings.Join(jwtOptions, ", "))
	}
	if ttl := options["ttl"]; ttl != "" {
		switch life, err := time.ParseDuration(ttl); {
		case err != nil:
			return nil, fmt.Errorf("invalid ttl %q: expected a duration such as 5m", ttl)
		case life <= 0:
			t.warnings = append(t.warnings, fmt.Sprintf("ignoring JWT option ttl=%s, which would expire every "+
				"token immediately: using %v", ttl, tokenLife))
		default:
			t.life = life
		}
	}
	var private, public []byte
	for name, to := range map[string]*[]byte{"priv-key": &private, "pub-key": &public} {
		if path := options[name]; path != "" {
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			*to = text
		}
	}
	if err := t.setKeys(private, public); err != nil {
		if files := strings.TrimSpace(options["priv-key"] + " " + options["pub-key"]); files != "" {
			err = fmt.Errorf("%w (in %s)", err, files)
		}
		return nil, err
	}
	t.parser = jwt.NewParser(jwt.WithValidMethods([]string{t.method.Alg()}), jwt.WithTimeFunc(now))
	return t, nil
}

// setKeys takes the keys from their files: PEM, or any secret for HMAC. A secret is not decoded, because all its bytes
// count, as in etcd.
func (t *jwtTokens) setKeys(private, public []byte) (err error) {
	if _, ok := t.method.(*jwt.SigningMethodHMAC); ok {
		if len(private) == 0 {
			return errors.New("priv-key is missing: expected the path to a file with a secret")
		}
		t.signKey, t.verifyKey = private, private
		return nil
	}
	if len(private)+len(public) == 0 {
		return errors.New("priv-key and pub-key are missing: expected at least one key file")
	}
	if len(public) > 0 {
		if t.verifyKey, err = t.parsePublic(textfile.Decode(public)); err != nil {
			return fmt.Errorf("pub-key: %w", err)
		}
	}
	if len(private) == 0 {
		return nil
	}
	signer, err := t.parsePrivate(textfile.Decode(private))
	if err != nil {
		return fmt.Errorf("priv-key: %w", err)
	}
	if k, ok := t.verifyKey.(publicKey); ok && !k.Equal(signer.Public()) {
		return errors.New("priv-key and pub-key do not match")
	}
	t.signKey, t.verifyKey = signer, signer.Public()
	if _, err := t.method.Sign("a trial", t.signKey); err != nil {
		return fmt.Errorf("invalid priv-key for sign-method %s: %w", t.method.Alg(), err)
	}
	return nil
}

func (t *jwtTokens) parsePublic(pem []byte) (any, error) {
	switch t.method.(type) {
	case *jwt.SigningMethodECDSA:
		return jwt.ParseECPublicKeyFromPEM(pem)
	case *jwt.SigningMethodEd25519:
		return jwt.ParseEdPublicKeyFromPEM(pem)
	}
	return jwt.ParseRSAPublicKeyFromPEM(pem)
}

func (t *jwtTokens) parsePrivate(pem []byte) (crypto.Signer, error) {
	switch t.method.(type) {
	case *jwt.SigningMethodECDSA:
		return jwt.ParseECPrivateKeyFromPEM(pem)
	case *jwt.SigningMethodEd25519:
		key, err := jwt.ParseEdPrivateKeyFromPEM(pem)
		if err != nil {
			return nil, err
		}
		return key.(crypto.Signer), nil
	}
	return jwt.ParseRSAPrivateKeyFromPEM(pem)
}

func (t *jwtTokens) key(*Copy) []byte { return nil }

func (t *jwtTokens) issue(c *Copy, user, _ string, now time.Time) (string, error) {
	if t.signKey == nil {
		return "", errVerifyOnly
	}
	return jwt.NewWithClaims(t.method, jwt.MapClaims{
		"username": user, "revision": c.Revision(), "exp": now.Add(t.life).Unix(),
	}).SignedString(t.signKey)
}

func (t *jwtTokens) read(_ *Copy, token string, _ time.Time) (*grant, error) {
	claims := jwt.MapClaims{}
	key := func(*jwt.Token) (any, error) { return t.verifyKey, nil }
	if _, err := t.parser.ParseWithClaims(token, claims, key); err != nil {
		return nil, err
	}
	user, hasUser := claims["username"].(string)
	revision, hasRevision := claims["revision"].(float64)
	if !hasUser || !hasRevision || revision < 0 {
		return nil, errors.New("the token has no username or no revision")
	}
	g := &grant{User: user, Since: Certified - 1}
	if revision < 1<<63 {
		g.Since = uint64(revision)
	}
	g.until.Store(math.MaxInt64)
	if exp, err := claims.GetExpirationTime(); err == nil && exp != nil && exp.Before(lastTime) {
		g.until.Store(exp.UnixNano())
	}
	return g, nil
}

// publicKey is the key that verifies an asymmetric signature.
type publicKey interface{ Equal(crypto.PublicKey) bool }

var (
	_ publicKey = (*rsa.PublicKey)(nil)
	_ publicKey = (*ecdsa.PublicKey)(nil)
	_ publicKey = ed25519.PublicKey(nil)
)
