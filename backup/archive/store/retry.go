package store

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"

	"github.com/minio/minio-go/v7"
	"github.com/pontoon-kv/pontoon/internal/clock"
)

// The client retries the requests that we ask for, but not those that it makes by itself: for the bucket's region, and
// for the credentials of a role. These transports retry them in the same way.

// regionLookupTransport retries only the lookups of a bucket's region.
type regionLookupTransport struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t regionLookupTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Query().Has("location") {
		return retryTransport(t).RoundTrip(req)
	}
	return t.next.RoundTrip(req)
}

// retryTransport repeats a request while the server is busy or the connection breaks. A request with a body needs GetBody.
type retryTransport struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t retryTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	ctx, pause := req.Context(), minio.DefaultRetryUnit
	for attempt := 1; ; attempt++ {
		resp, err := t.next.RoundTrip(req)
		if err == nil {
			if !isTransient(resp.StatusCode) {
				return resp, nil
			}
			_ = resp.Body.Close()
			err = fmt.Errorf("the server responded with %q", resp.Status)
		}
		_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
		if untrusted || attempt == attemptsMax {
			return nil, err
		}
		if !clock.Sleep(ctx, pause) {
			return nil, fmt.Errorf("%w, after: %v", context.Cause(ctx), err)
		}
		pause = min(2*pause, minio.DefaultRetryCap)
		if req.GetBody != nil {
			req = req.Clone(ctx)
			if req.Body, err = req.GetBody(); err != nil {
				return nil, err
			}
		}
	}
}

// isTransient reports whether a request may succeed later. 501 is how a store says that it lacks a feature.
func isTransient(status int) bool {
	serverError := status >= http.StatusInternalServerError && status != http.StatusNotImplemented
	return serverError || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
}
