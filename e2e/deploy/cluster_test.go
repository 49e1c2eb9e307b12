package deploy

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

var (
	releasedDir = flag.String("released", "", "`directory` with the source of the latest release, and its image's files in image/root")
	interimDirs = flag.String("interim", "", "like -released, the comma-separated `directories` of the releases from 0.6.0, through which older clusters upgrade")
	budgetsDir  = flag.String("released-0.5", "", "like -released, the `directory` of release 0.5.0, whose nodes write the disruption budget")
	legacyDir   = flag.String("released-0.4", "", "like -released, the `directory` of release 0.4.0")
	logsDir     = flag.String("logs", "", "keep the pods' logs in this `directory`")
)

const (
	// stepTimeout covers a pool that waits for its turn, which the controller retries after 82 s, and then after 164 s.
	stepTimeout = 5 * time.Minute

	backupVolume     = "backup.volumeClaim=backups"
	scheduledBackups = backupVolume + ",backup.location=/mnt/backups/old"
)

// cluster is Kubernetes with the release pontoon in the namespace pontoon.
type cluster struct {
	t       *testing.T
	api     *controlPlane
	kubelet *kubelet
	began   time.Time

	chart string
	// rendered applies the output of helm template without its hooks, as GitOps tools do. values are its flags so far.
	rendered bool
	values   []string
	// valuesFile is passed to the next apply that succeeds. Later ones reuse its values.
	valuesFile string
	// deployer is the Kubernetes user that applies the chart. The default is the cluster's admin.
	deployer string
	// pools spreads the pods over one pool for each zone.
	pools bool
	// user and password are set once authentication is enabled.
	user, password string
	// clientTLS is set if the cluster has TLS.
	clientTLS *tls.Config
	// available is set while every range must have quorum.
	available atomic.Bool
}

// startCluster returns nil in the test's outer process; see alone.
func startCluster(t *testing.T) *cluster {
	needPrograms(t, "helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
	image, here := alone(t)
	if !here {
		return nil
	}
	c := &cluster{t: t, began: time.Now(), api: startControlPlane(t, image), chart: chart}
	c.api.start("kube-scheduler", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
	c.api.must("apply", "-f", manifests+"/base/namespace.yaml") // enforces the restricted pod security level
	c.kubelet = startKubelet(t, c.api, c.checkQuorum)
	c.kubelet.addImage("", image)
	must(t, c.api.create(namespacePath+"persistentvolumeclaims", corev1.PersistentVolumeClaim{
		// The annotation has it provisioned at once, rather than for its first pod.
		ObjectMeta: metav1.ObjectMeta{Name: "backups", Annotations: map[string]string{"volume.kubernetes.io/selected-node": "a0"}},
		Spec: corev1.PersistentVolumeClaimSpec{
			StorageClassName: new("zonal"), AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany},
			Resources: corev1.VolumeResourceRequirements{Requests: corev1.ResourceList{"storage": resource.MustParse("10Gi")}},
		},
	}))
	t.Cleanup(func() {
		for line := range strings.Lines(c.kubelet.log("*")) {
			if strings.Contains(line, "unknown setting") || strings.Contains(line, "remove the surrounding characters") {
				t.Errorf("a pod does not accept its variables: %s", line)
			}
		}
	})
	c.step("started Kubernetes")
	return c
}

func (c *cluster) step(format string, args ...any) {
	c.t.Logf("%4.0fs %s", time.Since(c.began).Seconds(), fmt.Sprintf(format, args...))
}

// check ends the test after an error, with the state of the pods.
func (c *cluster) check(err error) {
	c.t.Helper()
	if err == nil {
		return
	}
	pods, _ := c.api.run("kubectl", "get", "pods,statefulsets", "-o=wide")
	events, _ := c.api.run("kubectl", "events", "--types=Warning")
	c.t.Logf("%s\n%s", pods, lastLines(events))
	logs, _ := os.ReadDir(c.kubelet.logs)
	for _, file := range logs {
		if p := c.kubelet.pod(file.Name()); p != nil && !p.isReady() {
			c.t.Logf("%s:\n%s", p.Name, lastLines(c.kubelet.log(p.Name)))
		}
	}
	c.t.Fatal(err)
}

func expect(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// eventually retries until an attempt succeeds.
func (c *cluster) eventually(attempt func() error) {
	c.t.Helper()
	began, logged := time.Now(), time.Now()
	for err := attempt(); err != nil; err = attempt() {
		if time.Since(began) > stepTimeout {
			c.check(err)
		}
		if time.Since(logged) > stepTimeout/8 {
			logged = time.Now()
			c.step("waiting: %v", err)
		}
		time.Sleep(time.Second)
	}
}

// pontoon runs a command in any pod that is ready.
func (c *cluster) pontoon(args ...string) string {
	c.t.Helper()
	p, err := c.kubelet.anyReady()
	c.check(err)
	out, err := p.exec("pontoon", c.withUser(args)...)
	c.check(err)
	return out
}

func (c *cluster) withUser(args []string) []string {
	if c.user == "" {
		return args
	}
	return append(args, "--user="+c.user+":"+c.password)
}

// query decodes the output of a command, even if that fails.
func (c *cluster) query(result any, args ...string) error {
	p, err := c.kubelet.anyReady()
	if err != nil {
		return err
	}
	out, err := p.exec("pontoon", append(c.withUser(args), "-o", "json")...)
	return cmp.Or(err, json.Unmarshal([]byte(out), result))
}

func (c *cluster) run(name string, args ...string) (string, error) {
	out, err := c.api.run(name, args...)
	return out, expect(err == nil, "%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
}

func (c *cluster) createSecret(name string, data map[string][]byte) {
	c.check(c.api.create(namespacePath+"secrets", corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: name}, Data: data}))
}

// apply installs the chart, or changes some of its values.
func (c *cluster) apply(values string) error {
	flags := []string{"--set", values}
	if c.valuesFile != "" {
		flags = append(flags, "--values", c.valuesFile)
	}
	if !c.rendered {
		_, err := c.run("helm", append([]string{"upgrade", "--install", "pontoon", c.chart, "--reuse-values",
			"--timeout", stepTimeout.String(), "--kube-as-user=" + c.deployer}, flags...)...)
		if err == nil {
			c.valuesFile = ""
		}
		return err
	}
	flags = slices.Concat(c.values, flags)
	text, err := c.run("helm", append([]string{"template", "pontoon", c.chart, "--no-hooks", "--kube-version=1.34.0"}, flags...)...)
	c.check(err)
	file := filepath.Join(c.api.dir, "rendered.yaml")
	c.check(os.WriteFile(file, []byte(text), 0o600))
	if _, err = c.run("kubectl", "apply", "--as="+c.deployer, "-f", file); err == nil {
		c.values, c.valuesFile = flags, ""
	}
	return err
}

// deploy applies values, and waits until the cluster has settled with that many pods.
func (c *cluster) deploy(pods int, values string) {
	c.t.Helper()
	c.check(c.apply(values))
	c.settle(pods)
	c.step("deployed %s", values)
}

func (c *cluster) rejects(values, reason string) {
	c.t.Helper()
	err := c.apply(values)
	c.check(expect(err != nil && strings.Contains(err.Error(), reason), "%s: got %v, want %q", values, err, reason))
	c.step("rejected %s", values)
}

// settle waits until exactly n pods exist, all of them are current and ready, and they form one healthy cluster.
func (c *cluster) settle(n int) {
	c.t.Helper()
	c.eventually(func() error {
		if err := c.rolledOut(n); err != nil {
			return err
		}
		var status struct {
			LiveNodes          int
			Problems, UnderWay []any
		}
		if err := c.query(&status, "cluster", "status"); err != nil && len(status.Problems) == 0 {
			return err
		}
		return expect(status.LiveNodes == n && len(status.Problems)+len(status.UnderWay) == 0, "status of %d pods: %+v", n, status)
	})
}

func (c *cluster) rolledOut(n int) error {
	var sets appsv1.StatefulSetList
	c.check(c.api.get("/apis/apps/v1/namespaces/pontoon/statefulsets", &sets))
	total := 0
	for _, set := range sets.Items {
		s, want := set.Status, *set.Spec.Replicas
		if s.ObservedGeneration != set.Generation || s.Replicas != want || s.UpdatedReplicas != want || s.ReadyReplicas != want {
			return fmt.Errorf("%s has %d of %d pods; %d are current and %d ready", set.Name, s.Replicas, want, s.UpdatedReplicas, s.ReadyReplicas)
		}
		total += int(want)
	}
	running := len(c.kubelet.nodes())
	return expect(total == n && running == n, "%d pods are requested and %d running, want %d", total, running, n)
}

// size returns the values for n pods, and the names of those pods.
func (c *cluster) size(n int) (values string, names []string) {
	if !c.pools {
		for i := range n {
			names = append(names, fmt.Sprint("pontoon-", i))
		}
		return fmt.Sprint("replicaCount=", n), names
	}
	values = "replicaCount=0"
	for _, zone := range zones {
		values += fmt.Sprintf(",pools.%[1]c.zone=%[1]c,pools.%[1]c.replicaCount=%d", zone, n/len(zones))
		for i := range n / len(zones) {
			names = append(names, fmt.Sprintf("pontoon-%c-%d", zone, i))
		}
	}
	return values, names
}

// scale changes the number of pods as the manual describes, and waits until all of them have replicas.
func (c *cluster) scale(n int) {
	c.t.Helper()
	values, staying := c.size(n)
	var leaving []string
	for _, p := range c.kubelet.nodes() {
		if !slices.Contains(staying, p.Name) {
			leaving = append(leaving, p.Name)
		}
	}
	if c.rendered && len(leaving) > 0 {
		c.rejects(values, "would be lost")
		c.drain(leaving[:2]...) // they must return
		c.decommission(staying[0], leaving...)
		c.eventually(func() error { return c.apply(values) })
	} else {
		c.check(c.apply(values))
	}
	c.settle(n)
	c.eventually(func() error {
		var list struct{ Nodes []struct{ Replicas int } }
		err := c.query(&list, "node", "list")
		used := slices.DeleteFunc(list.Nodes, func(n struct{ Replicas int }) bool { return n.Replicas == 0 })
		return cmp.Or(err, expect(len(used) == n, "%d of %d nodes have replicas", len(used), n))
	})
	if c.pools {
		c.awaitZoneTolerance()
	}
	c.step("scaled to %d", n)
}

// decommission runs that command in a pod.
func (c *cluster) decommission(in string, args ...string) {
	c.t.Helper()
	_, err := c.kubelet.pod(in).exec("pontoon", c.withUser(append([]string{"node", "decommission", "--yes"}, args...))...)
	c.check(err)
}

func (c *cluster) awaitZoneTolerance() {
	c.t.Helper()
	for _, p := range c.kubelet.nodes() {
		c.check(expect(strings.HasPrefix(p.Name, "pontoon-"+p.Spec.NodeName[:1]), "%s runs on %s", p.Name, p.Spec.NodeName))
	}
	c.eventually(func() error {
		var s struct {
			FailureDomains []struct{ Tolerated []string }
		}
		err := c.query(&s, "cluster", "status")
		return cmp.Or(err, expect(len(s.FailureDomains) == 1 && len(s.FailureDomains[0].Tolerated) == len(zones), "zones: %+v", s))
	})
}

// drain drains the machines of some pods at once, as a node upgrade does.
func (c *cluster) drain(pods ...string) {
	c.t.Helper()
	n, results := len(c.kubelet.nodes()), make(chan error, len(pods))
	var drained []string
	for _, name := range pods {
		machine := c.kubelet.pod(name).Spec.NodeName
		drained = append(drained, machine)
		go func() {
			_, err := c.run("kubectl", "drain", machine, "--delete-emptydir-data", "--timeout", stepTimeout.String())
			results <- err
		}()
	}
	for range pods {
		c.check(<-results)
	}
	c.settle(n)
	c.api.must(append([]string{"uncordon"}, drained...)...)
	c.step("drained the machines of %v", pods)
}

// uninstall keeps the volumes.
func (c *cluster) uninstall() {
	c.t.Helper()
	c.available.Store(false)
	if c.rendered { // like Helm, Argo CD keeps the objects that ask for it
		c.api.must("delete", "services", "pontoon-peers", "pontoon")
		c.api.must("delete", "statefulsets,poddisruptionbudgets,networkpolicies", "--all")
		c.api.must("delete", "validatingadmissionpolicybindings,validatingadmissionpolicies", "pontoon-restart")
		c.values = nil
	} else {
		_, err := c.run("helm", "uninstall", "pontoon")
		c.check(err)
	}
	c.eventually(func() error { return c.rolledOut(0) })
	c.step("uninstalled")
}

// reinstall tries the default values and too few pods, and then brings back the six pods that have volumes.
func (c *cluster) reinstall(values string) {
	c.t.Helper()
	c.uninstall()
	tooFew, _ := c.size(3)
	reason := "would have no pod"
	if c.rendered {
		reason = "would be lost"
	}
	for _, wrong := range slices.Compact([]string{"replicaCount=3", tooFew}) {
		c.rejects(wrong, reason)
		c.check(c.rolledOut(0))
	}
	size, _ := c.size(6)
	c.deploy(6, size+","+values)
	c.available.Store(true)
}

// restore replaces the release and its volumes by n pods that import a backup, as the manual describes.
func (c *cluster) restore(n int, values string) {
	c.t.Helper()
	c.uninstall()
	size, _ := c.size(n)
	values = size + "," + backupVolume + ",restore.location=/mnt/backups/old,restore.replicas=3," + values
	if !c.rendered {
		c.rejects(values, "claims") // pods with data would ignore the backup
	}
	c.api.must("delete", "persistentvolumeclaims", "--selector=app.kubernetes.io/name=pontoon")
	c.deploy(n, values)
}

// replaceVolumes restarts pods with empty volumes.
func (c *cluster) replaceVolumes(pods ...string) {
	c.t.Helper()
	for _, name := range pods {
		c.api.must("delete", "persistentvolumeclaim", "data-"+name, "--wait=false")
	}
	c.api.must(append([]string{"delete", "pods"}, pods...)...)
}

// loseVolume checks that a pod without its data is rejected until its node is removed, and then joins as a new one.
func (c *cluster) loseVolume(name string) {
	c.t.Helper()
	n := len(c.kubelet.nodes())
	c.kubelet.exitsExpected.Store(true)
	defer c.kubelet.exitsExpected.Store(false)
	c.replaceVolumes(name)
	c.eventually(func() error {
		return expect(strings.Contains(c.kubelet.log(name), "has already been bootstrapped"), "%s is not rejected", name)
	})
	c.check(expect(!c.kubelet.pod(name).isReady(), "%s is ready without its data", name))
	c.pontoon("node", "decommission", name, "--lost", "--yes")
	c.settle(n)
	c.step("replaced the volume of %s", name)
}
