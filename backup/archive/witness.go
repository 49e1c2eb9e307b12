package archive

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// Witness is the state of a cluster that ties backups to its history. The cluster ID cannot do that: it is
// computed from flags, so a rebuilt cluster has the same one, as do two restores of one backup.
//
//   - A manifest names one of the cluster's disk IDs, which are random. A cluster that has never had that
//     disk is another cluster, and is rejected.
//   - Each backup stores a random token in the cluster's settings after it has chosen its revision, and the
//     same token in its manifest. A cluster that has the token has the history up to that revision. One
//     without it, such as a cluster whose data directories were rolled back, starts a new chain.
type Witness interface {
	// Disks returns the disk IDs of all nodes that the cluster has ever had; 0 for those without one.
	Disks(ctx context.Context) ([]uint64, error)
	Settings(ctx context.Context) (map[string][]byte, error)
	PutSetting(ctx context.Context, name string, value []byte) error
}

const (
	// tokenSettingPrefix is followed by a hash of the location. The value is a list of tokens.
	tokenSettingPrefix = "backup/chain/"
	// tokensMax is how many tokens a setting keeps. Settings have no compare-and-swap, so concurrent backups
	// can lose a token. The only consequence is a full backup.
	tokensMax = 8
)

// evidence is what a Witness has said.
type evidence struct {
	witness Witness
	setting string
	origins []string            // hashes of the disk IDs
	tokens  map[string][]string // by setting, newest first. A location may have been moved or have aliases.

	predecessor predecessor
	secret      secret
}

func readEvidence(ctx context.Context, o *Options) (*evidence, error) {
	disks, err := o.Witness.Disks(ctx)
	if err != nil {
		return nil, fmt.Errorf("failed to list the cluster's nodes: %w", err)
	}
	settings, err := o.Witness.Settings(ctx)
	if err != nil {
		return nil, fmt.Errorf("failed to read the cluster's settings: %w", err)
	}
	e, err := newEvidence(disks, settings)
	if err != nil {
		return nil, err
	}
	e.witness = o.Witness
	e.setting = tokenSettingPrefix + shortHash(o.Location)
	return e, nil
}

// newEvidence returns evidence that can judge manifests, but record nothing.
func newEvidence(disks []uint64, settings map[string][]byte) (*evidence, error) {
	e := &evidence{
		origins: originsOf(disks), tokens: map[string][]string{}, predecessor: readPredecessor(settings), secret: settings[SecretSetting],
	}
	if len(e.origins) == 0 {
		return nil, errors.New("no node has registered with the cluster yet: retry in a few seconds")
	}
	for name, value := range settings {
		if strings.HasPrefix(name, tokenSettingPrefix) {
			e.tokens[name] = strings.Fields(string(value))
		}
	}
	return e, nil
}

func originsOf(disks []uint64) (origins []string) {
	for _, d := range disks {
		if d != 0 {
			origins = append(origins, shortHash(fmt.Sprint(d)))
		}
	}
	return origins
}

func shortHash(s string) string {
	sum := sha256.Sum256([]byte(s))
	return fmt.Sprintf("%x", sum[:8])
}

func newToken() string { return fmt.Sprintf("%016x", rand.Uint64()) }

// origin is what a manifest says about the cluster that wrote it.
func (e *evidence) origin() string { return e.origins[0] }

// has reports whether the cluster has the history of the backup with a token.
func (e *evidence) has(token string) bool {
	if token == "" {
		return false
	}
	for _, tokens := range e.tokens {
		if slices.Contains(tokens, token) {
			return true
		}
	}
	return false
}

// foreign reports whether another cluster wrote a manifest. The cluster that this one was forced from does not count as another.
func (e *evidence) foreign(m *Manifest) bool {
	unknownOrigin := m.Origin != "" && !slices.Contains(e.origins, m.Origin)
	return unknownOrigin && !e.has(m.Token) && !e.predecessor.wrote(m)
}

// record stores the token of a new backup. That of the newest backup, tip, stays however many attempts fail;
// it is empty if the cluster does not have it.
func (e *evidence) record(ctx context.Context, token, tip string) error {
	tokens := []string{token}
	if tip != "" {
		tokens = append(tokens, tip)
	}
	for _, t := range e.tokens[e.setting] {
		if t != tip && len(tokens) < tokensMax {
			tokens = append(tokens, t)
		}
	}
	if err := e.witness.PutSetting(ctx, e.setting, []byte(strings.Join(tokens, " "))); err != nil {
		return fmt.Errorf("failed to record the backup in the cluster: %w", err)
	}
	return nil
}
