package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// release is the chart in a control plane. The test runs its pods, and has as many machines as the set has pods.
type release struct {
	*set
	api    *controlPlane
	jobLog string // of the last job
}

// sync does what the kubelets and the volume provisioner would: it runs the pods, and reports their state.
func (r *release) sync() {
	r.t.Helper()
	var list corev1.PodList
	if err := json.Unmarshal([]byte(r.api.must("get", "pods", "-o", "json")), &list); err != nil {
		r.t.Fatal(err)
	}
	n := 0
	var jobs []corev1.Pod
	for _, item := range list.Items {
		i := slices.IndexFunc(r.pods, func(p *pod) bool { return p.name == item.Name })
		switch {
		case i >= 0:
			n = max(n, i+1)
			r.report(r.pods[i], &item.Status)
		case item.OwnerReferences[0].Kind == "Job" && item.Status.Phase == corev1.PodPending:
			jobs = append(jobs, item)
		}
	}
	r.scale(n)
	if n < 3 {
		return // the jobs' endpoints do not resolve yet
	}
	for _, job := range jobs {
		out, err := r.pods[0].runJob(&job.Spec)
		r.t.Logf("%q: %v\n%s", job.Spec.Containers[0].Args, err, out)
		phase := "Succeeded"
		if r.jobLog = out; err != nil {
			phase = "Failed"
		}
		r.setPhase("pod/"+job.Name, phase)
	}
}

func (r *release) report(p *pod, status *corev1.PodStatus) {
	if status.Phase == corev1.PodPending {
		r.setPhase("pvc/data-"+p.name, "Bound")
	}
	ready := "False"
	if p.probe(p.spec.Containers[0].ReadinessProbe) {
		ready = "True"
	}
	if len(status.Conditions) == 0 || string(status.Conditions[0].Status) != ready {
		r.api.setReady(p.name, ready)
	}
}

func (r *release) setPhase(object, phase string) {
	r.api.must("patch", object, "--subresource=status", "--type=merge", "-p", fmt.Sprintf(`{"status":{"phase":%q}}`, phase))
}

// syncUntil runs the pods until a condition holds.
func (r *release) syncUntil(what string, is func() bool) {
	r.t.Helper()
	r.await(r.pods[0], what, func() bool {
		time.Sleep(300 * time.Millisecond)
		r.sync()
		return is()
	})
}

// upgrade installs the chart or changes its values, and runs the pods until Helm returns.
func (r *release) upgrade(values string) error {
	r.t.Helper()
	done := make(chan error, 1)
	go func() {
		out, err := r.api.run("helm", "upgrade", "--install", "pontoon", chart, "--reuse-values", "--set", values)
		if err != nil {
			err = fmt.Errorf("helm upgrade --set %s: %w\n%s", values, err, out)
		}
		done <- err
	}()
	r.syncUntil("upgraded to "+values, func() bool { return len(done) > 0 })
	return <-done
}

// mustUpgrade also waits until the cluster is healthy with that many pods.
func (r *release) mustUpgrade(values string, pods int) {
	r.t.Helper()
	if err := r.upgrade(values); err != nil {
		r.t.Fatal(err)
	}
	r.syncUntil(fmt.Sprint("one of ", pods), func() bool { return r.n == pods })
	r.ready()
	r.healthy()
	r.sync()
}

// shareVolume mounts one new directory into all pods.
func (s *set) shareVolume(path string) {
	s.t.Helper()
	must := func(err error) {
		if s.t.Helper(); err != nil {
			s.t.Fatal(err)
		}
	}
	dir := s.t.TempDir()
	must(os.Chmod(dir, 0o777))
	must(syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "")) // keeps the mounts in the test's namespace
	for _, p := range s.pods {
		target := filepath.Join(p.root, path)
		must(os.MkdirAll(target, 0o755))
		must(syscall.Mount(dir, target, "", syscall.MS_BIND, ""))
		s.t.Cleanup(func() { must(syscall.Unmount(target, syscall.MNT_DETACH)) })
	}
}

// TestHelm installs the chart and changes replicaCount in both directions, while clients use the cluster.
func TestHelm(t *testing.T) {
	needPrograms(t, "helm", "kube-apiserver", "kube-controller-manager", "kubectl")
	image, here := alone(t)
	if !here {
		return
	}
	const backups = "backup.location=/mnt/backups,backup.volumeClaim=backups"
	r := &release{api: startControlPlane(t, image), set: newSet(t, image, render(t, "--set", backups), 5)}
	r.shareVolume("/mnt/backups")
	r.api.must("apply", "-f", manifests+"/base/namespace.yaml") // enforces the restricted pod security level
	r.mustUpgrade(backups, 3)
	r.pontoon("range", "presplit", "/load/", "--ranges=8", "--alphabet=01234567", "--yes")
	load := r.startLoad()

	r.mustUpgrade("replicaCount=6", 5) // the sixth pod finds no machine
	r.pontoon("range", "scatter", "/load/", "--yes")
	if err := r.upgrade("tls.enabled=true"); !strings.Contains(fmt.Sprint(err), "cannot change tls.enabled") {
		t.Errorf("enabling TLS on a running cluster: %v", err)
	}

	r.pods[4].delete()
	r.await(r.pods[4], "unreachable", func() bool {
		_, err := r.pods[0].exec("pontoon", "node", "decommission", "pontoon-4", "--dry-run")
		return err != nil
	})
	if err := r.upgrade("replicaCount=3"); err == nil || !strings.Contains(r.jobLog, "unreachable") {
		t.Fatalf("scaling in while a node that leaves is down: %v", err)
	}
	if n := r.api.must("get", "statefulset", "pontoon", "-o", "jsonpath={.spec.replicas}"); n != "6" {
		t.Fatalf("the failed scale-in has left %s replicas", n)
	}
	if err := r.pods[4].create(); err != nil {
		t.Fatal(err)
	}
	r.ready()
	r.healthy()
	r.mustUpgrade("replicaCount=3", 3)

	r.mustUpgrade("replicaCount=4", 4) // with the volume of a removed node
	r.endLoad(load)

	// The jobs also work with authentication.
	r.pods[0].meta["root/password"] = "example"
	for _, args := range []string{"user add root:example", "auth enable"} {
		if _, err := r.pods[0].exec("etcdctl", append(strings.Fields(args), "--endpoints="+r.pods[0].ip+":2379")...); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.upgrade("replicaCount=3,backup.every=17m,auth.rootPasswordSecret=root"); err != nil {
		t.Fatal(err)
	}
	r.syncUntil("one of 3", func() bool { return r.n == 3 })
	if out := r.pontoon("backup", "schedule", "--user=root:example"); !strings.Contains(out, "17m") {
		t.Errorf("the schedule was not changed:\n%s", out)
	}
}
