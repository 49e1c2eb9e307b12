package bundle

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strconv"
	"strings"
)

// Redactor replaces what clients have chosen with hashes: keys, prefixes, and names of users and roles. Equal
// texts get equal hashes, so that a key can be followed through the files. The hashes depend on a secret that
// is never written, so guessing does not reverse them.
type Redactor struct {
	secret []byte
	// Keep has the prefixes of file paths that are shown as they are.
	Keep []string
}

// NewRedactor returns a Redactor with a secret of its own.
func NewRedactor() *Redactor {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // it never fails
	return &Redactor{secret: secret}
}

const (
	// groupedSegments is how many leading segments of a key get a hash of their own, which shows the keys that
	// share a prefix.
	groupedSegments = 2
	hashLength      = 10 // hexadecimal digits: collisions are rare among a million keys
)

// kubernetes matches the key prefixes that are the same in every Kubernetes cluster.
var kubernetes = regexp.MustCompile(`^/registry/((pods|secrets|configmaps|events|leases|minions|masterleases|` +
	`namespaces|services|serviceaccounts|endpointslices|deployments|replicasets|statefulsets|daemonsets|jobs|` +
	`cronjobs|controllerrevisions|persistentvolumes|persistentvolumeclaims|roles|rolebindings|clusterroles|` +
	`clusterrolebindings|ingress|networkpolicies|apiextensions\.k8s\.io)/)?`)

func (r *Redactor) hash(s string) string {
	h := hmac.New(sha256.New, r.secret)
	h.Write([]byte(s))
	return "#" + hex.EncodeToString(h.Sum(nil))[:hashLength]
}

// Key returns the hashed form of a key. Any part of a key may be private, whatever its separators are, so only
// the fixed prefixes of Kubernetes and up to three slashes stay.
func (r *Redactor) Key(key string) string {
	out := kubernetes.FindString(key)
	if out == "" && strings.HasPrefix(key, "/") {
		out = "/"
	}
	from := len(out)
	for n := max(strings.Count(out, "/")-1, 0); from < len(key); n++ {
		end := strings.IndexByte(key[from:], '/')
		if end < 0 || n >= groupedSegments {
			return out + r.hash(key)
		}
		out += r.hash(key[:from+end]) + "/"
		from += end + 1
	}
	return out
}

// name returns the hashed form of a user or role. Every cluster has root.
func (r *Redactor) name(s string) string {
	if s == "" || s == "root" {
		return s
	}
	return r.hash(s)
}

// addressed is Key for bytes that may be the bound of a range, which begins with the byte of its key space.
func (r *Redactor) addressed(key []byte) string {
	if len(key) > 0 && key[0] < ' ' {
		return strings.Trim(strconv.Quote(string(key[:1])), `"`) + r.Key(string(key[1:]))
	}
	return r.Key(string(key))
}
