package deploy

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// controlPlane is a kube-apiserver with the controllers that the chart relies on. It runs no pods; see cluster.
type controlPlane struct {
	t      *testing.T
	dir    string
	client *http.Client
}

const kubeconfig = `{"apiVersion": "v1", "kind": "Config", "current-context": "c",
"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u", "namespace": "pontoon"}}],
"clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": true}}],
"users": [{"name": "u", "user": {"token": "secret"}}]}`

func startControlPlane(t *testing.T, image string) *controlPlane {
	// The apiserver signs its own certificate.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
	c := &controlPlane{t, t.TempDir(), &http.Client{Transport: transport}}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	write := func(name string, text []byte) error { return os.WriteFile(filepath.Join(c.dir, name), text, 0o600) }
	if err := errors.Join(
		write("key", pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})),
		write("tokens", []byte("secret,admin,1,system:masters\n")), write("kubeconfig", []byte(kubeconfig)),
	); err != nil {
		t.Fatal(err)
	}
	c.start(filepath.Join(image, "usr/local/bin/pontoon"), "server")
	c.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=certs", "--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--token-auth-file=tokens",
		"--service-account-key-file=key", "--service-account-signing-key-file=key", "--service-account-issuer=test",
		"--service-cluster-ip-range=10.0.0.0/24", "--authorization-mode=RBAC", "--enable-priority-and-fairness=false",
		"--disable-admission-plugins=TaintNodesByCondition")
	c.await("readyz check passed", "get", "--raw", "/readyz?verbose")
	c.start("kube-controller-manager", "--kubeconfig=kubeconfig",
		"--controllers=statefulset,job,disruption,garbagecollector,persistentvolume-binder,pvc-protection,namespace,serviceaccount,clusterrole-aggregation",
		"--use-service-account-credentials", "--leader-elect=false", "--secure-port=0")
	return c
}

func (c *controlPlane) start(name string, args ...string) {
	var log strings.Builder
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = c.dir, &log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		if _ = cmd.Wait(); c.t.Failed() {
			c.t.Logf("%s:\n%s", name, log.String()[max(0, log.Len()-1500):])
		}
	})
}

// run runs a client of the control plane.
func (c *controlPlane) run(name string, args ...string) (string, error) {
	cmd := exec.CommandContext(c.t.Context(), name, args...)
	cmd.Env = []string{"GOGC=400", "PATH=" + os.Getenv("PATH"), "HOME=" + c.dir, "KUBECONFIG=" + filepath.Join(c.dir, "kubeconfig")}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c *controlPlane) must(args ...string) string {
	c.t.Helper()
	out, err := c.run("kubectl", args...)
	if err != nil {
		c.t.Fatalf("kubectl %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// await repeats a command until its output has a text.
func (c *controlPlane) await(want string, args ...string) {
	c.t.Helper()
	for end := time.Now().Add(90 * time.Second); ; time.Sleep(300 * time.Millisecond) {
		out, _ := c.run("kubectl", args...)
		if strings.Contains(out, want) {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("kubectl %s: no %q in\n%s", strings.Join(args, " "), want, out)
		}
	}
}

// errGone means that an object was deleted, or replaced by another one with its name.
var errGone = errors.New("the object is gone")

// request calls the apiserver directly, which is far cheaper than kubectl. in and out may be nil.
func (c *controlPlane) request(method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	body, err := c.open(ctx, method, path, in)
	if err != nil {
		return err
	}
	defer body.Close()
	if out == nil {
		return nil
	}
	return json.NewDecoder(body).Decode(out)
}

// open returns the body of a successful response.
func (c *controlPlane) open(ctx context.Context, method, path string, in any) (io.ReadCloser, error) {
	var body bytes.Buffer
	if in != nil {
		if err := json.NewEncoder(&body).Encode(in); err != nil {
			return nil, err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, "https://127.0.0.1:6443"+path, &body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer secret")
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	resp, err := c.client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode < http.StatusBadRequest {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body) // only for the message
	if resp.StatusCode == http.StatusNotFound || resp.StatusCode == http.StatusConflict {
		return nil, fmt.Errorf("%s %s: %w: %s", method, path, errGone, text)
	}
	return nil, fmt.Errorf("%s %s: %s", method, path, text)
}

func (c *controlPlane) get(path string, out any) error {
	return c.request(http.MethodGet, path, nil, out)
}

func (c *controlPlane) create(path string, in any) error {
	return c.request(http.MethodPost, path, in, nil)
}
