package kube

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// AccountDir is where the kubelet mounts the credentials of a pod's service account.
const AccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

const responseBytesMax = 16 << 20

// API is a minimal client for one namespace of the Kubernetes API.
type API struct {
	host, port, namespace, dir string
	// transport replaces the network in tests.
	transport http.RoundTripper
}

// InCluster returns a client for the cluster and namespace of this pod, with the credentials in dir.
func InCluster(dir string) *API {
	namespace, _ := os.ReadFile(filepath.Join(dir, "namespace")) // every request reports that it is missing
	return &API{
		host: os.Getenv("KUBERNETES_SERVICE_HOST"), port: os.Getenv("KUBERNETES_SERVICE_PORT"),
		namespace: strings.TrimSpace(string(namespace)), dir: dir,
	}
}

type metadata struct {
	Name, ResourceVersion, DeletionTimestamp string
	Labels, Annotations                      map[string]string
}

// statusError is an error response of the API.
type statusError struct {
	code       int
	retryAfter time.Duration
	Message    string
}

func (e *statusError) Error() string {
	return fmt.Sprintf("the Kubernetes API returned status %d: %s", e.code, e.Message)
}

// retryAfter parses that header. Kubernetes sends seconds, but a proxy may send a date.
func retryAfter(header string) time.Duration {
	if date, err := http.ParseTime(header); err == nil {
		return time.Until(date)
	}
	seconds, _ := strconv.ParseUint(header, 10, 32) // 0 if it is missing
	return time.Duration(seconds) * time.Second
}

func hasStatus(err error, code int) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && status.code == code
}

func (a *API) get(ctx context.Context, path string, out any) error {
	return a.do(ctx, http.MethodGet, path, nil, out)
}

// annotate sets annotations of a Service, and deletes those that are nil. It fails with status 409 unless the resource
// version is empty or current.
func (a *API) annotate(ctx context.Context, service, version string, annotations map[string]any) error {
	patch := map[string]any{"annotations": annotations}
	if version != "" {
		patch["resourceVersion"] = version
	}
	body, err := json.Marshal(map[string]any{"metadata": patch})
	if err != nil {
		return err
	}
	return a.do(ctx, http.MethodPatch, "services/"+service+"?fieldManager=pontoon", body, &struct{}{})
}

// do reads the credentials each time, because the kubelet rotates them. Requests are too rare to keep a connection.
func (a *API) do(ctx context.Context, method, path string, body []byte, out any) error {
	if a.host == "" || a.namespace == "" {
		return fmt.Errorf("failed to find the Kubernetes API: expected KUBERNETES_SERVICE_HOST, and a service account in %s", a.dir)
	}
	token, tokenErr := os.ReadFile(filepath.Join(a.dir, "token"))
	ca, caErr := os.ReadFile(filepath.Join(a.dir, "ca.crt"))
	if err := cmp.Or(tokenErr, caErr); err != nil {
		return err
	}
	transport := a.transport
	if transport == nil {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(ca) {
			return fmt.Errorf("invalid ca.crt in %s: expected PEM certificates", a.dir)
		}
		own := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
		defer own.CloseIdleConnections() // also cancels a dial
		transport = own
	}
	url := fmt.Sprintf("https://%s/api/v1/namespaces/%s/%s", net.JoinHostPort(a.host, a.port), a.namespace, path)
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Header.Set("Content-Type", "application/merge-patch+json")
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, responseBytesMax))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		status := &statusError{resp.StatusCode, retryAfter(resp.Header.Get("Retry-After")), http.StatusText(resp.StatusCode)}
		_ = json.Unmarshal(text, status) // a proxy may not respond with JSON
		return status
	}
	return json.Unmarshal(text, out)
}
