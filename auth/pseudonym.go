package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
)

// Pseudonym returns an opaque ID for a name that must not appear on pages without authentication. While auth is
// enabled it is keyed with a secret of the cluster, so that guessing does not reverse it. It changes only when
// auth is enabled or disabled, or the cluster is restored.
func (s *State) Pseudonym(name string) string {
	mac := hmac.New(sha256.New, s.state.GetTokenKey())
	mac.Write([]byte("\x00pseudonym\x00" + name)) // no token begins like this
	return hex.EncodeToString(mac.Sum(nil)[:6])
}
