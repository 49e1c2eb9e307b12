package deploy

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// exitRemoved is the exit code by which a node tells Kubernetes that it was decommissioned.
const exitRemoved = 4

// pod runs the container of a pod as a process: in the image's files, as the image's user, and again when it exits.
type pod struct {
	*corev1.Pod // as it was scheduled
	k           *kubelet
	ip          netip.Addr // all pods share the loopback device
	root        string
	env         []string

	ctx    context.Context // ends when the pod is deleted
	delete context.CancelFunc

	// Owned by run.
	state, lastState corev1.ContainerState
	restarts         int32
	readySince       metav1.Time // or unready since

	process atomic.Pointer[os.Process]
	ready   atomic.Bool
	served  atomic.Bool   // the current process has been ready
	running atomic.Bool   // it has started, and has not been told to stop
	id      atomic.Uint64 // of its node; see nodeID
}

func (p *pod) container() *corev1.Container { return &p.Spec.Containers[0] }
func (p *pod) host() string {
	return p.Spec.Hostname + "." + p.Spec.Subdomain + "." + p.Namespace + ".svc"
}
func (p *pod) isJob() bool        { return p.Spec.RestartPolicy == corev1.RestartPolicyNever }
func (p *pod) isReady() bool      { return p.ready.Load() && p.ctx.Err() == nil }
func (p *pod) signal(s os.Signal) { _ = p.process.Load().Signal(s) } // it may have exited

// run returns once the pod is deleted.
func (p *pod) run() error {
	if c := p.container(); len(p.Spec.Containers) > 1 || p.Spec.InitContainers != nil || c.Command != nil || c.Lifecycle != nil {
		return errors.New("the test's kubelet supports only one container, without command or lifecycle")
	}
	if err := p.prepare(); err != nil {
		return err
	}
	for p.readySince = metav1.Now(); p.ctx.Err() == nil; p.restarts++ {
		if err := p.runContainer(); err != nil {
			return err
		}
		if p.isJob() {
			<-p.ctx.Done()
		}
		sleep(p.ctx, time.Second)
	}
	if p.k.t.Context().Err() != nil {
		return nil
	}
	return p.update(http.MethodDelete, "", metav1.DeleteOptions{GracePeriodSeconds: new(int64(0)), Preconditions: &metav1.Preconditions{UID: &p.UID}})
}

// prepare keeps the pod pending until its image and the objects that it refers to exist, or until it is deleted.
func (p *pod) prepare() error {
	for {
		err := errors.Join(p.mount(), p.resolveEnv())
		if !errors.Is(err, errGone) {
			return err
		}
		if p.state.Waiting == nil {
			p.k.t.Logf("%s is pending: %v", p.Name, err)
			p.state.Waiting = &corev1.ContainerStateWaiting{Reason: "ContainerCreating", Message: err.Error()}
			if err := p.report(corev1.PodPending, false); err != nil {
				return err
			}
		}
		if !sleep(p.ctx, 2*time.Second) {
			return p.report(corev1.PodFailed, false)
		}
	}
}

// runContainer runs the process once.
func (p *pod) runContainer() error {
	log, err := os.OpenFile(filepath.Join(p.k.logs, p.Name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := p.command(p.k.t.Context(), "pontoon", p.container().Args...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	p.process.Store(cmd.Process)
	p.id.Store(0)
	p.running.Store(true)
	exited := make(chan struct{})
	running, stop := context.WithCancel(p.ctx)
	defer stop()
	go func() {
		_ = cmd.Wait() // see ProcessState
		stop()
		close(exited)
	}()
	p.lastState, p.state = p.state, corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: metav1.Now()}}
	err = errors.Join(p.report(corev1.PodRunning, false), p.runProbes(running))
	if p.ctx.Err() != nil && !p.isJob() && p.k.t.Context().Err() == nil {
		p.k.beforeStop(p)
	}
	p.running.Store(false)
	p.served.Store(false)
	p.signal(syscall.SIGTERM)
	grace := time.AfterFunc(time.Duration(*p.Spec.TerminationGracePeriodSeconds)*time.Second, func() { p.signal(syscall.SIGKILL) })
	<-exited
	grace.Stop()

	phase, code := corev1.PodFailed, cmd.ProcessState.ExitCode()
	if !p.isJob() && p.ctx.Err() == nil && p.k.t.Context().Err() == nil {
		phase = corev1.PodRunning
		if code != exitRemoved && !p.k.exitsExpected.Load() {
			p.k.t.Errorf("%s has exited with %d:\n%s", p.Name, code, lastLines(p.k.log(p.Name)))
		}
	} else if code == 0 {
		phase = corev1.PodSucceeded
	}
	p.state = corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: int32(code), FinishedAt: metav1.Now()}}
	return errors.Join(err, p.report(phase, false))
}

// runProbes probes the container until ctx ends, or until it must be restarted. To save time, it does not wait a
// whole period for the container to start or to become ready.
func (p *pod) runProbes(ctx context.Context) error {
	c := p.container()
	readiness, liveness := prober{Probe: c.ReadinessProbe}, prober{Probe: c.LivenessProbe}
	for started := false; sleep(ctx, pollInterval); {
		if started = started || !p.isJob() && p.probe(ctx, c.StartupProbe); !started {
			continue
		}
		if liveness.failed(ctx, p) {
			return nil
		}
		was := p.ready.Load()
		if is := was && !readiness.failed(ctx, p) || !was && p.probe(ctx, c.ReadinessProbe); is != was && ctx.Err() == nil {
			readiness.failures = 0
			p.served.Store(true)
			p.k.everReady.Store(p.nodeID(), true)
			if err := p.report(corev1.PodRunning, is); err != nil {
				return err
			}
		}
	}
	return nil
}

// prober applies the period and the failure threshold of a probe.
type prober struct {
	*corev1.Probe
	last     time.Time
	failures int32
}

func (r *prober) failed(ctx context.Context, p *pod) bool {
	if time.Since(r.last) >= time.Duration(r.PeriodSeconds)*time.Second {
		r.last = time.Now()
		if r.failures++; p.probe(ctx, r.Probe) {
			r.failures = 0
		}
	}
	return r.failures >= r.FailureThreshold
}

func (p *pod) probe(ctx context.Context, of *corev1.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(of.TimeoutSeconds)*time.Second)
	defer cancel()
	ports := p.container().Ports
	port := ports[slices.IndexFunc(ports, func(c corev1.ContainerPort) bool { return c.Name == of.HTTPGet.Port.StrVal })]
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://%s:%d%s", p.ip, port.ContainerPort, of.HTTPGet.Path), nil)
	if err != nil {
		return false
	}
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false
	}
	_ = resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// report updates the pod's status.
func (p *pod) report(phase corev1.PodPhase, ready bool) error {
	if p.ready.Swap(ready) != ready {
		p.readySince = metav1.Now()
	}
	condition := corev1.PodCondition{Type: corev1.PodReady, Status: corev1.ConditionFalse, LastTransitionTime: p.readySince}
	if ready {
		condition.Status = corev1.ConditionTrue
	}
	return p.update(http.MethodPatch, "/status", map[string]any{"status": corev1.PodStatus{
		Phase: phase, Conditions: []corev1.PodCondition{condition},
		ContainerStatuses: []corev1.ContainerStatus{{
			Name: p.container().Name, State: p.state, LastTerminationState: p.lastState, Ready: ready, RestartCount: p.restarts,
		}},
	}})
}

func (p *pod) update(method, subresource string, body any) error {
	if err := p.k.api.request(method, namespacePath+"pods/"+p.Name+subresource, body, nil); !errors.Is(err, errGone) {
		return err
	}
	return nil
}

// mount creates the root directory, with the image's files and the volumes.
func (p *pod) mount() error {
	name := p.container().Image
	tag := name[strings.LastIndex(name, ":")+1:]
	if tag == missingTag {
		return fmt.Errorf("failed to pull %s: %w", name, errGone)
	}
	image := p.k.image(tag)
	if _, err := os.Stat(image); err != nil {
		image = p.k.image("")
	}
	_, err := os.Stat(p.root)
	if err != nil { // the first attempt
		err = copyImage(image, p.root)
	}
	for _, m := range p.container().VolumeMounts {
		v := p.Spec.Volumes[slices.IndexFunc(p.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name })]
		target := filepath.Join(p.root, m.MountPath)
		err = errors.Join(err, os.MkdirAll(target, 0o755), p.mountVolume(&v, target))
	}
	return err
}

func (p *pod) mountVolume(v *corev1.Volume, target string) error {
	switch {
	case v.EmptyDir != nil:
		return os.Chmod(target, 0o777)
	case v.PersistentVolumeClaim != nil:
		var claim corev1.PersistentVolumeClaim
		if err := p.k.api.get(namespacePath+"persistentvolumeclaims/"+v.PersistentVolumeClaim.ClaimName, &claim); err != nil {
			return err
		}
		return syscall.Mount(filepath.Join(p.k.dir, string(claim.UID)), target, "", syscall.MS_BIND, "")
	case v.Projected != nil && v.Projected.Sources[0].ServiceAccountToken != nil:
		return p.mountToken(target)
	case v.Projected != nil:
		var err error
		for _, source := range v.Projected.Sources {
			err = errors.Join(err, p.mountSecret(source.Secret.Name, source.Secret.Items, target))
		}
		return err
	case v.Secret != nil:
		return p.mountSecret(v.Secret.SecretName, v.Secret.Items, target)
	}
	return fmt.Errorf("the test's kubelet does not support the type of volume %s", v.Name)
}

// mountSecret writes some keys of a Secret, or all if there are no items. It waits even for an optional Secret.
func (p *pod) mountSecret(name string, items []corev1.KeyToPath, target string) error {
	var secret corev1.Secret
	err := p.k.api.get(namespacePath+"secrets/"+name, &secret)
	if items == nil {
		for key := range secret.Data {
			items = append(items, corev1.KeyToPath{Key: key, Path: key})
		}
	}
	for _, item := range items {
		err = errors.Join(err, os.WriteFile(filepath.Join(target, item.Path), secret.Data[item.Key], 0o644))
	}
	return err
}

// mountToken writes the files with which the pod calls the apiserver. The token is never renewed.
func (p *pod) mountToken(target string) error {
	token := authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{
		ExpirationSeconds: new(int64(24 * 60 * 60)),
		BoundObjectRef:    &authenticationv1.BoundObjectReference{APIVersion: "v1", Kind: "Pod", Name: p.Name, UID: p.UID},
	}}
	if err := p.k.api.request(http.MethodPost, namespacePath+"serviceaccounts/"+p.Spec.ServiceAccountName+"/token", token, &token); err != nil {
		return err
	}
	ca, err := os.ReadFile(filepath.Join(p.k.api.dir, "certs/apiserver.crt"))
	for name, text := range map[string]string{"token": token.Status.Token, "ca.crt": string(ca), "namespace": p.Namespace} {
		err = errors.Join(err, os.WriteFile(filepath.Join(target, name), []byte(text), 0o644))
	}
	return err
}

var (
	// reference is a reference to an earlier variable.
	reference = regexp.MustCompile(`\$\((\w+)\)`)
	// everywhere is a listen address without a host. Pods share a network, so each may listen only on its own address.
	everywhere = regexp.MustCompile(`://:(\d+)$`)
)

func (p *pod) resolveEnv() (err error) {
	p.env = []string{"KUBERNETES_SERVICE_HOST=127.0.0.1", "KUBERNETES_SERVICE_PORT=6443"}
	if p.k.noEgress.Load() {
		p.env[1] = "KUBERNETES_SERVICE_PORT=1"
	}
	values, fields := map[string]string{}, map[string]string{
		"metadata.name": p.Name, "metadata.namespace": p.Namespace,
		"metadata.labels['topology.kubernetes.io/zone']": p.Spec.NodeName[:1], // as since Kubernetes 1.35
	}
	lookup := func(in map[string]string, name string) string {
		value, ok := in[name]
		if !ok {
			err = errors.Join(err, fmt.Errorf("%s has no value", name))
		}
		return value
	}
	for _, from := range p.container().EnvFrom {
		if from.ConfigMapRef == nil {
			return errors.New("the test's kubelet supports envFrom only for ConfigMaps")
		}
		data, failure := p.configMap(from.ConfigMapRef.Name, from.ConfigMapRef.Optional)
		err = errors.Join(err, failure)
		for name, value := range data {
			values[name] = value
			p.env = append(p.env, name+"="+value)
		}
	}
	for _, v := range p.container().Env {
		value := reference.ReplaceAllStringFunc(v.Value, func(s string) string { return lookup(values, s[2:len(s)-1]) })
		if from := v.ValueFrom; from != nil && from.FieldRef != nil {
			value = lookup(fields, from.FieldRef.FieldPath)
		} else if from != nil {
			var secret corev1.Secret
			err = errors.Join(err, p.k.api.get(namespacePath+"secrets/"+from.SecretKeyRef.Name, &secret))
			value = string(secret.Data[from.SecretKeyRef.Key])
		}
		values[v.Name] = value
		p.env = append(p.env, v.Name+"="+everywhere.ReplaceAllString(value, "://"+p.ip.String()+":$1"))
	}
	return err
}

func (p *pod) configMap(name string, optional *bool) (map[string]string, error) {
	var config corev1.ConfigMap
	err := p.k.api.get(namespacePath+"configmaps/"+name, &config)
	if errors.Is(err, errGone) && optional != nil && *optional {
		return nil, nil
	}
	return config.Data, err
}

func (p *pod) command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/usr/local/bin/"+name, args...)
	cmd.Env, cmd.Dir, cmd.SysProcAttr = append([]string{"PATH=/usr/local/bin"}, p.env...), "/", inside(p.root)
	return cmd
}

// exec runs a command as `kubectl exec` does, and returns its standard output.
func (p *pod) exec(name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(p.k.t.Context(), stepTimeout)
	defer cancel()
	var stderr strings.Builder
	cmd := p.command(ctx, name, args...)
	cmd.Env, cmd.Stderr = append(cmd.Env, "PONTOON_ENDPOINTS="+p.host()+":2379"), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %s %s: %w\n%s%s", p.Name, name, strings.Join(args, " "), err, out, &stderr)
	}
	return string(out), err
}

func lastLines(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-6):], "\n")
}
