package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"strconv"
	"time"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/clock"
)

// Archive is a place with the backups of one cluster.
type Archive struct {
	store      store.Store
	identities []age.Identity
	prefix     string // of its files within the location that the nodes open; see Incomplete
}

// Open opens the archive at a location; see store.Open. identities are needed to read encrypted pieces.
func Open(location string, identities ...age.Identity) (*Archive, error) {
	s, err := store.Open(location)
	return New(s, identities...), err
}

// New is Open for a store that is open.
func New(s store.Store, identities ...age.Identity) *Archive {
	return &Archive{store: s, identities: identities}
}

// owner is the content of cluster.json.
type owner struct {
	Format  int       `json:"format"`
	Cluster string    `json:"cluster"`
	Since   time.Time `json:"since"`
}

const ownerName = "cluster.json"

// NotOursError says that an archive has the backups of another cluster.
type NotOursError struct{ Owner, Cluster string }

func (e *NotOursError) Error() string {
	if e.Owner == e.Cluster {
		return fmt.Sprintf("the location contains the backups of cluster %s, which is another cluster with the same "+
			"ID (this one was rebuilt or restored with the same flags): use another directory or prefix", e.Owner)
	}
	return fmt.Sprintf("the location contains the backups of cluster %s, but this is cluster %s: use a "+
		"separate directory or prefix for each cluster (a restored cluster is a new one)",
		e.Owner, e.Cluster)
}

// claim makes the archive that of a cluster, or returns a *NotOursError. newest may be nil. If the owner's
// file is missing or damaged, newest says whose the archive is.
func (a *Archive) claim(ctx context.Context, cluster string, newest *Manifest) error {
	mine, err := marshal(ownerName, owner{Format: format, Cluster: cluster, Since: time.Now().UTC()})
	if err != nil {
		return err
	}
	var o owner
	if err = a.getJSON(ctx, ownerName, &o); isDamaged(err) {
		switch {
		case newest != nil && newest.Cluster != cluster:
			return &NotOursError{Owner: newest.Cluster, Cluster: cluster}
		case errors.Is(err, store.ErrNotFound):
			err = a.store.PutIfAbsent(ctx, ownerName, mine)
		default:
			err = a.store.Put(ctx, ownerName, bytes.NewReader(mine))
		}
		if err == nil || errors.Is(err, store.ErrExists) {
			err = a.getJSON(ctx, ownerName, &o) // another cluster may have come first
		}
	}
	switch {
	case err != nil:
		return err
	case o.Format > format:
		return fmt.Errorf("%s has format %d, but this release supports format %d: use a newer release",
			ownerName, o.Format, format)
	case o.Cluster != cluster:
		return &NotOursError{Owner: o.Cluster, Cluster: cluster}
	}
	return nil
}

// ClusterName is the form of a cluster's id in an archive.
func ClusterName(id uint64) string { return strconv.FormatUint(id, 16) }

const (
	// readTries is how often in a row a read may break without having got a byte.
	readTries = 4
	readPause = 100 * time.Millisecond
)

// exhausted reports whether a read has failed often enough. A stalled one has taken long, and is retried once.
func exhausted(tries int, err error) bool {
	return tries >= readTries || tries > 1 && errors.Is(err, store.ErrStalled)
}

// object reads an object of the store. After an error it goes on from where it was.
type object struct {
	a      *Archive
	ctx    context.Context
	name   string
	at     int64
	body   io.ReadCloser
	failed int // tries since the last byte
	ended  bool
	sum    hash.Hash // of what was read
}

// open begins to read an object. The reader needs to be closed only if it is not read to its end or to an
// error.
func (a *Archive) open(ctx context.Context, name string) *object {
	return &object{a: a, ctx: ctx, name: name, sum: sha256.New()}
}

// Read implements io.Reader.
func (o *object) Read(p []byte) (int, error) {
	for len(p) > 0 && !o.ended {
		var n int
		var err error
		if o.body == nil {
			o.body, err = o.a.store.Get(o.ctx, o.name, o.at)
		}
		if err == nil {
			n, err = o.body.Read(p)
		}
		if o.at += int64(n); n > 0 {
			o.failed = 0
			_, _ = o.sum.Write(p[:n]) // never fails
		}
		switch {
		case err == nil && n > 0:
			return n, nil
		case err == nil:
			continue
		case err == io.EOF:
			o.ended = true
			_ = o.Close()
			return n, io.EOF
		}
		_ = o.Close()
		if n > 0 {
			return n, nil // and then from there
		}
		if errors.Is(err, store.ErrNotFound) {
			return 0, &DamagedError{Object: o.name, Cause: err}
		}
		o.failed++
		if exhausted(o.failed, err) || !clock.Sleep(o.ctx, readPause<<o.failed) {
			return 0, fmt.Errorf("%s: %w", o.name, err)
		}
	}
	if o.ended {
		return 0, io.EOF
	}
	return 0, nil
}

// Close implements io.Closer.
func (o *object) Close() error {
	if o.body == nil {
		return nil
	}
	err := o.body.Close()
	o.body = nil
	return err
}
