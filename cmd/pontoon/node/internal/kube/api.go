package kube

import (
	"bytes"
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
	"strings"
)

// AccountDir is where the kubelet mounts the credentials of a pod's service account.
const AccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

const responseBytesMax = 16 << 20

// API is a minimal client for one namespace of the Kubernetes API.
type API struct {
	server, namespace, tokenFile string
	client                       *http.Client
}

// InCluster returns a client for the cluster and namespace of this pod, with the credentials in dir.
func InCluster(dir string) (*API, error) {
	host := os.Getenv("KUBERNETES_SERVICE_HOST")
	if host == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST is not set")
	}
	namespace, err := os.ReadFile(filepath.Join(dir, "namespace"))
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("invalid ca.crt in %s: expected PEM certificates", dir)
	}
	return &API{
		server:    "https://" + net.JoinHostPort(host, os.Getenv("KUBERNETES_SERVICE_PORT")),
		namespace: strings.TrimSpace(string(namespace)), tokenFile: filepath.Join(dir, "token"),
		client: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}},
	}, nil
}

// resource is a kind of object.
type resource struct {
	group, name string
	// subresource receives the patches. That of the status accepts annotations too, and the permission for it does not
	// let a node change what runs in the namespace.
	subresource string
}

var (
	services     = resource{"api/v1", "services", "/status"}
	statefulSets = resource{"apis/apps/v1", "statefulsets", "/status"}
	budgets      = resource{"apis/policy/v1", "poddisruptionbudgets", ""}
	pods         = resource{"api/v1", "pods", ""}
)

type metadata struct {
	Name              string            `json:"name,omitempty"`
	ResourceVersion   string            `json:"resourceVersion,omitempty"`
	Annotations       map[string]string `json:"annotations"`
	DeletionTimestamp string            `json:"deletionTimestamp,omitempty"`
}

// statusError is an error response of the API.
type statusError struct {
	code    int
	Message string
}

func (e *statusError) Error() string {
	return fmt.Sprintf("the Kubernetes API returned status %d: %s", e.code, e.Message)
}

func hasStatus(err error, code int) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && status.code == code
}

func (a *API) get(ctx context.Context, r resource, suffix string, out any) error {
	return a.do(ctx, http.MethodGet, r, suffix, nil, out)
}

// patch applies a JSON merge patch. If that has a resource version, it fails with status 409 unless the version is current.
func (a *API) patch(ctx context.Context, r resource, name string, patch any) error {
	body, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return a.do(ctx, http.MethodPatch, r, "/"+name+r.subresource+"?fieldManager=pontoon", body, &struct{}{})
}

func (a *API) do(ctx context.Context, method string, r resource, suffix string, body []byte, out any) error {
	token, err := os.ReadFile(a.tokenFile) // the kubelet rotates it
	if err != nil {
		return err
	}
	url := fmt.Sprintf("%s/%s/namespaces/%s/%s%s", a.server, r.group, a.namespace, r.name, suffix)
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Header.Set("Content-Type", "application/merge-patch+json")
	resp, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, responseBytesMax))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		status := &statusError{resp.StatusCode, http.StatusText(resp.StatusCode)}
		_ = json.Unmarshal(text, status) // a proxy may not respond with JSON
		return status
	}
	return json.Unmarshal(text, out)
}
