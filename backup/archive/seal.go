package archive

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"filippo.io/age"
)

// The manifest of an encrypted backup seals the fields that name keys, tenants and users. The rest stays readable, so that
// listing, pruning and verifying need no identity.
//
// The cluster has no identity either, but it must read these fields to resume a backup, and to make an incomplete one. So
// each backup has a symmetric key, which the cluster derives from a secret. The manifest has that key too, encrypted for
// the recipients. No restore needs the secret, and a cluster that has lost it continues its chains with a new one.

const (
	// SecretSetting is the cluster setting with the secret. It must never be shown or saved.
	SecretSetting = "backup/secret"
	// sealedFormat makes releases up to 0.9.0 reject a manifest whose pieces would seem to have no keys.
	sealedFormat = 3
)

// secret is the value of SecretSetting. It is empty if the cluster has none.
type secret []byte

// ensureSecret creates the secret for the first encrypted backup. Settings have no compare-and-swap, so a concurrent
// backup may replace it. This one then cannot be resumed.
func (e *evidence) ensureSecret(ctx context.Context, o *Options) error {
	if len(e.secret) > 0 || len(o.Recipients) == 0 {
		return nil
	}
	if allowed, err := o.MaySeal(ctx); !allowed {
		return err
	}
	e.secret = secret(rand.Text())
	if err := e.witness.PutSetting(ctx, SecretSetting, e.secret); err != nil {
		return fmt.Errorf("failed to store the secret for manifests: %w", err)
	}
	return nil
}

func (s secret) derive(purpose, id string) []byte {
	mac := hmac.New(sha256.New, s)
	fmt.Fprintf(mac, "%s %s", purpose, id)
	return mac.Sum(nil)
}

// key returns the key of the backup with a token.
func (s secret) key(token string) []byte { return s.derive("key", token) }

// seals reports whether the backup seals its manifest and its progress record.
func (r *run) seals() bool { return len(r.Recipients) > 0 && len(r.at.evidence.secret) > 0 }

// salt returns what the digests in the manifest begin with. If it were public, they would confirm a guessed name.
func (r *run) salt() string {
	if !r.seals() {
		return r.History
	}
	return string(r.at.evidence.secret.derive("salt", r.History))
}

// Sealed replaces the fields of a manifest that contain names.
type Sealed struct {
	Key   []byte `json:"key"`   // encrypted with age
	Names []byte `json:"names"` // see sealedFields; encrypted with Key
}

// sealedFields is the content of Sealed.Names.
type sealedFields struct {
	Pieces        []KeySpan      `json:"pieces"`
	Leases        []Lease        `json:"leases,omitempty"`
	EndedLeases   []Lease        `json:"ended_leases,omitempty"`
	RevokedLeases []RevokedLease `json:"revoked_leases,omitempty"`
	Gaps          []KeySpan      `json:"gaps,omitempty"`
}

// sealed returns the form in which a manifest is stored.
func (m *Manifest) sealed(key []byte) (*Manifest, error) {
	stored := *m
	stored.Format = sealedFormat
	stored.Sealed = &Sealed{}
	fields := sealedFields{Leases: m.Leases, EndedLeases: m.EndedLeases, RevokedLeases: m.RevokedLeases}
	stored.Leases, stored.EndedLeases, stored.RevokedLeases = nil, nil, nil
	stored.Pieces = slices.Clone(m.Pieces)
	for i := range stored.Pieces {
		p := &stored.Pieces[i]
		fields.Pieces = append(fields.Pieces, KeySpan(p.span()))
		p.Start, p.End = nil, nil
	}
	if m.Gaps != nil {
		fields.Gaps = m.Gaps.Keys
		stored.Gaps = new(*m.Gaps)
		stored.Gaps.Keys = make([]KeySpan, len(fields.Gaps))
	}
	recipients, err := ParseRecipients(m.Recipients)
	if err != nil {
		return nil, err
	}
	var wrapped bytes.Buffer
	if err := writeSealed(&wrapped, key, recipients); err != nil {
		return nil, err
	}
	stored.Sealed.Key = wrapped.Bytes()
	stored.Sealed.Names, err = encryptJSON(key, fields)
	return &stored, err
}

// locked reports whether the manifest still lacks its sealed fields.
func (m *Manifest) locked() bool { return m.Sealed != nil }

// unseal restores the sealed fields of a locked manifest.
func (m *Manifest) unseal(key []byte) error {
	var fields sealedFields
	if err := decryptJSON(key, m.Sealed.Names, &fields); err != nil {
		return fmt.Errorf("failed to decrypt the manifest: %w", err)
	}
	if len(fields.Pieces) != len(m.Pieces) {
		return fmt.Errorf("the manifest has %d pieces, but the keys of %d", len(m.Pieces), len(fields.Pieces))
	}
	for i, span := range fields.Pieces {
		m.Pieces[i].Start, m.Pieces[i].End = span.Start, span.End
	}
	if m.Gaps != nil {
		m.Gaps.Keys = fields.Gaps
	}
	m.Leases = fields.Leases
	m.EndedLeases = fields.EndedLeases
	m.RevokedLeases = fields.RevokedLeases
	m.Sealed = nil
	return nil
}

// unsealAsRecipient leaves a manifest locked if it is not encrypted for any of the identities.
func (m *Manifest) unsealAsRecipient(identities []age.Identity) error {
	if !m.locked() || len(identities) == 0 {
		return nil
	}
	wrapped, err := age.Decrypt(bytes.NewReader(m.Sealed.Key), identities...)
	if _, other := errors.AsType[*age.NoIdentityMatchError](err); other {
		return nil
	}
	if err != nil {
		return err
	}
	key, err := io.ReadAll(wrapped)
	if err != nil {
		return err
	}
	return m.unseal(key)
}

// unsealAsWriter leaves a manifest locked if it was written with another secret.
func (m *Manifest) unsealAsWriter(s secret) {
	if m.locked() {
		_ = m.unseal(s.key(m.Token))
	}
}

// errLocked returns the error for a restore that needs a locked manifest.
func (a *Archive) errLocked(m *Manifest) error {
	if len(a.identities) == 0 {
		return ErrEncrypted
	}
	return otherRecipients(m.ref().name(manifestsDir))
}

func isLocked(err error) bool {
	return errors.Is(err, ErrEncrypted) || errors.Is(err, errOtherRecipients)
}

func newCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

func encryptJSON(key []byte, v any) ([]byte, error) {
	aead, err := newCipher(key)
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return aead.Seal(nil, nil, data, nil), nil
}

func decryptJSON(key, ciphertext []byte, v any) error {
	aead, err := newCipher(key)
	if err != nil {
		return err
	}
	data, err := aead.Open(nil, nil, ciphertext, nil)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, v)
}
