// Package store puts the files of backups into a directory, or into a bucket of a store that speaks S3. Start
// with the interface Store, and with Open, which finds the right one for a URL.
package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"path/filepath"
	"time"
)

// Store keeps objects under names. A name consists of words that are joined by slashes. It has only letters,
// digits, dots and hyphens, and no word begins with a dot.
//
// All methods may be called at once. An object is there as a whole or not at all, and an error of Put or
// PutIfAbsent leaves open which. Errors that are not ErrNotFound or ErrExists are worth another try.
type Store interface {
	// Put writes an object. An older one of the name is replaced.
	Put(ctx context.Context, name string, from io.Reader) error
	// PutIfAbsent writes a small object, unless there is one of the name: then the error is ErrExists. In a
	// bucket without conditional writes, concurrent calls may all succeed, and the last one wins.
	PutIfAbsent(ctx context.Context, name string, data []byte) error
	// Get reads an object from an offset on. The caller closes the reader. The error is ErrNotFound if there
	// is no such object.
	Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error)
	// List calls fn for each object whose name begins with a prefix, in any order. The prefix is empty, or
	// ends with a slash. An error of fn ends the call.
	List(ctx context.Context, prefix string, fn func(Object) error) error
	// Delete removes an object. It is no error if there is none.
	Delete(ctx context.Context, name string) error
}

// Object describes an object.
type Object struct {
	Name     string
	Size     int64
	Modified time.Time // by the clock of the store
}

// The errors that callers treat as answers.
var (
	ErrNotFound = errors.New("object not found")
	ErrExists   = errors.New("object already exists")
)

// ErrStalled is wrapped by the error of a call that was cancelled because the location made no progress.
var ErrStalled = errors.New("the backup location has not responded")

// Open returns the store at a location: the absolute path of a directory, which is created by the first
// write, or s3://BUCKET/PREFIX. Its calls return when their context ends or the location stalls, even on a
// dead network mount.
//
// Parameters of the URL are endpoint (https://minio.example:9000; default: the variable AWS_ENDPOINT_URL, or
// Amazon's), region, and credentials (iam or anonymous). By default, credentials come from AWS_ACCESS_KEY_ID
// and AWS_SECRET_ACCESS_KEY, from ~/.aws/credentials, or from an IAM role that the environment names.
func Open(location string) (Store, error) { return open(location, stallTimeout) }

func open(location string, stall time.Duration) (Store, error) {
	if u, err := url.Parse(location); err == nil && u.Scheme == "s3" {
		return openBucket(location, stall)
	}
	if !filepath.IsAbs(location) {
		return nil, fmt.Errorf("invalid backup directory %s: expected an absolute path", location)
	}
	return &directory{syscalls{root: filepath.Clean(location), timeout: stall}}, nil
}

// Exists reports whether there is a directory at a location, or any object under the prefix of a bucket.
func Exists(ctx context.Context, location string) (bool, error) {
	s, err := Open(location)
	if err != nil {
		return false, err
	}
	if d, ok := s.(*directory); ok {
		return d.exists(ctx)
	}
	err = s.List(ctx, "", func(Object) error { return ErrExists })
	if errors.Is(err, ErrExists) {
		return true, nil
	}
	return false, err
}
