package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// partBytes is how much of an object of unknown size is in memory. A store takes up to 10,000 parts.
	partBytes = 16 << 20
	// attemptsMax is how often a request is sent when the store is busy or the connection breaks. The client
	// backs off for up to a second between attempts.
	attemptsMax = 10
)

// bucket is a Store in a bucket, under a prefix.
type bucket struct {
	client   minio.Core
	where    bucketURL
	endpoint *url.URL
}

func openBucket(location string, stall time.Duration) (Store, error) {
	where, err := parseBucket(location)
	if err != nil {
		return nil, err
	}
	endpoint, err := where.resolveEndpoint()
	if err != nil {
		return nil, err
	}
	secure := endpoint.Scheme == "https"
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	client, err := minio.NewCore(endpoint.Host, &minio.Options{
		Creds: credentialsFor(where), Secure: secure, Region: where.region, MaxRetries: attemptsMax,
		Transport: regionLookupTransport{storeOnlyTransport{stallTransport{transport, stall}}},
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", location, err)
	}
	return &bucket{client: *client, where: where, endpoint: endpoint}, nil
}

// explain turns an error of the store into one that says what to do, where that is known.
func (b *bucket) explain(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	at := fmt.Sprintf("s3://%s/%s%s", b.where.name, b.where.prefix, name)
	r := minio.ToErrorResponse(err)
	denied := r.StatusCode == http.StatusForbidden || r.StatusCode == http.StatusUnauthorized
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, ErrStalled):
		return fmt.Errorf("%s: %w", at, cause)
	case r.Code == minio.NoSuchKey:
		return fmt.Errorf("%s: %w", at, ErrNotFound)
	case r.Code == minio.NoSuchBucket:
		return fmt.Errorf("bucket %s does not exist at %s: create it first", b.where.name, b.endpoint)
	case denied && b.unsigned():
		return fmt.Errorf("%s: %w; the request was unsigned; %w", at, err, errNoCredentials)
	case denied:
		return fmt.Errorf("%s: %w (check this process's credentials, and the bucket's policy and "+
			"retention rules)", at, err)
	}
	return fmt.Errorf("%s: %w", at, err)
}

// unsigned reports whether requests are sent without credentials.
func (b *bucket) unsigned() bool {
	v, err := b.client.GetCreds()
	return err == nil && v.SignerType.IsAnonymous()
}

func (b *bucket) put(
	ctx context.Context, name string, from io.Reader, size int64, o minio.PutObjectOptions,
) error {
	ctx, end := beginOperation(ctx)
	defer end()
	o.ContentType = "application/octet-stream"
	// Object Lock requires a checksum on each PUT, and MD5 is the one that all stores accept. For Google the
	// client streams a single request, for which it cannot compute one.
	o.SendContentMd5 = size >= 0 || !s3utils.IsGoogleEndpoint(*b.endpoint)
	_, err := b.client.Client.PutObject(ctx, b.where.name, b.where.prefix+name, from, size, o)
	return b.explain(ctx, name, err)
}

// Put implements Store.
func (b *bucket) Put(ctx context.Context, name string, from io.Reader) error {
	// Most objects are small. Those need one request and little memory.
	first := new(bytes.Buffer)
	n, err := io.CopyN(first, from, partBytes)
	switch {
	case err == io.EOF:
		// The client retries only a body that can seek.
		return b.put(ctx, name, bytes.NewReader(first.Bytes()), n, minio.PutObjectOptions{})
	case err != nil:
		return err
	}
	all := io.MultiReader(first, strictEOF{from})
	return b.put(ctx, name, all, -1, minio.PutObjectOptions{PartSize: partBytes})
}

// strictEOF wraps read errors. The client takes a bare io.ErrUnexpectedEOF for the end of the object, and
// would store half of it.
type strictEOF struct{ from io.Reader }

func (r strictEOF) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	if err != nil && err != io.EOF {
		err = fmt.Errorf("failed to read the content: %w", err)
	}
	return n, err
}

// PutIfAbsent implements Store. It looks for the object first, because not every store has conditional writes: Google Cloud
// Storage ignores the condition, and Backblaze B2 rejects it.
func (b *bucket) PutIfAbsent(ctx context.Context, name string, data []byte) error {
	if old, err := b.Get(ctx, name, 0); err == nil {
		_ = old.Close()
		return b.explain(ctx, name, ErrExists)
	} else if !errors.Is(err, ErrNotFound) {
		return err
	}
	o := minio.PutObjectOptions{DisableMultipart: true}
	o.SetMatchETagExcept("*")
	err := b.put(ctx, name, bytes.NewReader(data), int64(len(data)), o)
	switch r, _ := errors.AsType[minio.ErrorResponse](err); {
	case r.StatusCode == http.StatusPreconditionFailed, r.StatusCode == http.StatusConflict:
		return fmt.Errorf("%w: %v", ErrExists, err)
	case r.StatusCode == http.StatusNotImplemented, r.Code == minio.NotImplemented:
		return b.Put(ctx, name, bytes.NewReader(data))
	}
	return err
}

// Get implements Store.
func (b *bucket) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	o := minio.GetObjectOptions{}
	if offset > 0 {
		if err := o.SetRange(offset, 0); err != nil {
			return nil, err
		}
	}
	ctx, end := beginOperation(ctx)
	r, _, _, err := b.client.GetObject(ctx, b.where.name, b.where.prefix+name, o)
	if err == nil {
		return download{r, end}, nil
	}
	defer end()
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return io.NopCloser(strings.NewReader("")), nil // the offset is the end
	}
	return nil, b.explain(ctx, name, err)
}

// download ends its operation when it is closed.
type download struct {
	io.ReadCloser
	end context.CancelFunc
}

func (d download) Close() error {
	defer d.end()
	return d.ReadCloser.Close()
}

// List implements Store.
func (b *bucket) List(ctx context.Context, prefix string, fn func(Object) error) error {
	ctx, end := beginOperation(ctx)
	defer end()
	o := minio.ListObjectsOptions{Prefix: b.where.prefix + prefix, Recursive: true}
	// The client does not retry a page whose body breaks off.
	for attempt := 1; ; attempt++ {
		var failed error
		for found := range b.client.ListObjectsIter(ctx, b.where.name, o) {
			if failed = found.Err; failed != nil {
				break
			}
			o.StartAfter = found.Key
			name := strings.TrimPrefix(found.Key, b.where.prefix)
			if err := fn(Object{Name: name, Size: found.Size, Modified: found.LastModified}); err != nil {
				return err
			}
		}
		if failed == nil {
			failed = ctx.Err() // the iterator ends silently when it is cancelled
		}
		broken := errors.Is(failed, ErrStalled) || errors.Is(failed, io.ErrUnexpectedEOF)
		if !broken || attempt == stallsMax {
			return b.explain(ctx, prefix, failed)
		}
	}
}

// Delete implements Store. In a versioned bucket, which one with Object Lock is, it adds a delete marker and
// leaves the data to the bucket's lifecycle rules.
func (b *bucket) Delete(ctx context.Context, name string) error {
	ctx, end := beginOperation(ctx)
	defer end()
	err := b.explain(ctx, name, b.client.RemoveObject(ctx, b.where.name, b.where.prefix+name, minio.RemoveObjectOptions{}))
	if errors.Is(err, ErrNotFound) { // as Google Cloud Storage responds
		return nil
	}
	return err
}
