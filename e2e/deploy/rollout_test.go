package deploy

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// controlPlane is a kube-apiserver with the StatefulSet and Job controllers. Tests take the place of the kubelet.
type controlPlane struct {
	t   *testing.T
	dir string
}

const kubeconfig = `{"apiVersion": "v1", "kind": "Config", "current-context": "c",
"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u", "namespace": "pontoon"}}],
"clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": true}}],
"users": [{"name": "u", "user": {"token": "secret"}}]}`

func startControlPlane(t *testing.T, image string) *controlPlane {
	c := &controlPlane{t, t.TempDir()}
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
		"--service-cluster-ip-range=10.0.0.0/24", "--disable-admission-plugins=ServiceAccount")
	c.await("readyz check passed", "get", "--raw", "/readyz?verbose")
	c.start("kube-controller-manager", "--kubeconfig=kubeconfig", "--controllers=statefulset,job",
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
	cmd.Env = []string{"HOME=" + c.dir, "KUBECONFIG=" + filepath.Join(c.dir, "kubeconfig")}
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

func (c *controlPlane) setReady(pod, status string) {
	c.t.Helper()
	c.await("patched", "patch", "pod", pod, "--subresource=status", "--type=merge", "-p", fmt.Sprintf(
		`{"status":{"phase":"Running","conditions":[{"type":"Ready","status":%q,"lastTransitionTime":"2020-01-01T00:00:00Z"}]}}`, status))
}

func (c *controlPlane) awaitReady(n int) {
	c.t.Helper()
	c.await(fmt.Sprint(n), "get", "statefulset", "pontoon", "-o", "jsonpath={.status.readyReplicas}")
}

// awaitUpdated waits until pontoon-0 to pontoon-2 have these values of the variable V.
func (c *controlPlane) awaitUpdated(want string) {
	c.t.Helper()
	c.await(want, "get", "pods", "-o", `jsonpath={range .items[*]}[{.spec.containers[0].env[?(@.name=="V")].value}]{end}`)
}

// TestRollout: a rollout waits while a pod is down, both before it starts and halfway, and then completes. A
// scale-in waits until its node has left the cluster.
func TestRollout(t *testing.T) {
	needPrograms(t, "kube-apiserver", "kube-controller-manager", "kubectl")
	image, here := alone(t)
	if !here {
		return
	}
	const denied = "another Pontoon pod is not ready"
	c := startControlPlane(t, image)
	c.must("apply", "-k", manifests+"/base")
	c.setReady("pontoon-0", "False")
	c.setReady("pontoon-1", "True")
	c.setReady("pontoon-2", "True")
	c.awaitReady(2)
	c.await(denied, "delete", "pod", "pontoon-2", "--dry-run=server", // the policy takes effect with a delay
		"--as=system:serviceaccount:kube-system:statefulset-controller")
	c.must("delete", "pod", "pontoon-2", "--dry-run=server") // outside a rollout, the operator decides

	c.must("set", "env", "statefulset/pontoon", "V=1")
	c.await(`pods "pontoon-2" is forbidden`, "get", "events")
	c.awaitUpdated("[][][]")
	c.await(denied, "delete", "pod", "pontoon-1", "--dry-run=server")

	c.setReady("pontoon-0", "True")
	c.awaitUpdated("[][][1]")
	c.setReady("pontoon-0", "False")
	c.setReady("pontoon-2", "True")
	c.await(`pods "pontoon-1" is forbidden`, "get", "events")
	c.awaitUpdated("[][][1]")

	c.must("delete", "pod", "pontoon-0") // it may need the change to recover
	c.awaitUpdated("[1][][1]")
	c.setReady("pontoon-0", "True")
	c.awaitUpdated("[1][1][1]")

	c.must("scale", "statefulset", "pontoon", "--replicas=2")
	c.await("this Pontoon node is still in the cluster", "get", "events")
	c.must("get", "pod", "pontoon-2")
	c.setReady("pontoon-2", "False") // as after a decommission; pontoon-1 is still down
	c.await("NotFound", "get", "pod", "pontoon-2")

	c.must("scale", "statefulset", "pontoon", "--replicas=0") // a full stop
	c.await("NotFound", "get", "pod", "pontoon-0")
}
