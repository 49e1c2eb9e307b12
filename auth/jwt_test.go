package auth

import (
	"strings"
	"testing"
	"time"
)

// TestToleratedJWTOptions: options with which etcd starts cause a warning, and tokens work.
func TestToleratedJWTOptions(t *testing.T) {
	c := copyOf(withUsers(t))
	for _, option := range []string{"ttl=0", "ttl=-1m", "expire=10m"} {
		tokens, err := NewTokens(jwtSpec(t)+","+option, 0, time.Now)
		if err != nil {
			t.Fatal(err)
		}
		name, _, _ := strings.Cut(option, "=")
		if w := tokens.Warnings(); len(w) != 1 || !strings.Contains(w[0], name) {
			t.Errorf("%s: warnings %q", option, w)
		}
		if _, err := tokens.Identify(c, issue(t, tokens, c, "u")); err != nil {
			t.Errorf("%s: %v", option, err)
		}
	}
}
