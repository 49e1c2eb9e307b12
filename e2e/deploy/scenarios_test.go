package deploy

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"sigs.k8s.io/yaml"
)

// startReleased is startCluster with the images of all earlier releases.
func startReleased(t *testing.T) *cluster {
	return startWithImages(t, append(strings.Split(*interimDirs, ","), *releasedDir, *budgetsDir, *legacyDir)...)
}

func startWithImages(t *testing.T, dirs ...string) *cluster {
	if slices.Contains(dirs, "") {
		cannot(t, "needs -released, -interim, -released-0.5 and -released-0.4; see .ci/chart")
	}
	c := startCluster(t)
	if c != nil {
		for _, dir := range dirs {
			c.kubelet.addImage(appVersion(t, dir), filepath.Join(dir, "image", "root"))
		}
	}
	return c
}

func appVersion(t *testing.T, dir string) string {
	var released struct{ AppVersion string }
	text, err := os.ReadFile(filepath.Join(dir, "deploy/helm/pontoon/Chart.yaml"))
	must(t, err)
	must(t, yaml.Unmarshal(text, &released))
	return released.AppVersion
}

// deployReleased deploys three pods of a release with its own chart.
func (c *cluster) deployReleased(dir string) {
	size, _ := c.size(3)
	c.chart = filepath.Join(dir, "deploy/helm/pontoon")
	c.deploy(3, size+",image.tag=,zones.required=true,"+backupVolume)
	c.check(expect(strings.Contains(c.pontoon("version"), appVersion(c.t, dir)), "the pods do not run the release"))
	c.awaitBudget(1)
	c.chart = chart
}

// TestClusterLifecycle takes a cluster from the latest release to a restore.
func TestClusterLifecycle(t *testing.T) {
	c := startWithImages(t, *releasedDir)
	if c == nil {
		return
	}
	c.deployReleased(*releasedDir)
	load := c.startWorkload("/load/")

	claims := func() string { return c.api.must("get", "persistentvolumeclaims", "-o=jsonpath={..uid}") }
	before := claims()
	upgradeWithRollback(c, "current")
	c.check(expect(claims() == before, "the upgrade has changed the volumes"))

	scaleOutAndIn(c)
	c.reinstall("image.tag=current," + backupVolume)
	load.finish()

	c.pontoon("backup", "create", "/mnt/backups/old")
	c.restore(6, "image.tag=current")
	after := c.startWorkload("/after/")
	c.deploy(6, "restore.location=,backup.location=/mnt/backups/new")
	c.pontoon("backup", "create", "/mnt/backups/new")
	after.finish()
	load.checkStored()
	c.checkThreeReplicas()
}

// TestClusterMigration upgrades from 0.4.0 with no more permissions than that needed, and replaces all pods by pools.
func TestClusterMigration(t *testing.T) {
	c := startReleased(t)
	if c == nil {
		return
	}
	c.deployer = c.api.addDeployer()
	c.deployReleased(*legacyDir)
	load := c.startWorkload("/load/")
	upgradeWithRollback(c, "0.5.0")
	upgradeWithRollback(c, "0.6.0")
	upgradeWithRollback(c, "0.7.0")
	upgradeWithRollback(c, "0.8.0")
	upgradeWithRollback(c, "0.9.0")
	upgradeWithRollback(c, "current")
	c.pools = true
	pools, _ := c.size(3)
	c.deploy(6, pools+",replicaCount=3")
	// A rollback to 0.4.0 deletes no pool once this has failed.
	budget, err := helmTemplate(t, filepath.Join(*legacyDir, "deploy/helm/pontoon"), "pontoon", "--show-only=templates/disruption.yaml")
	c.check(err)
	file := filepath.Join(c.api.dir, "budget.yaml")
	c.check(os.WriteFile(file, []byte(budget), 0o600))
	c.api.await("would be lost: pontoon-a-0", "replace", "--dry-run=server", "-f", file)
	c.scale(3)
	load.finish()
}

// upgradeWithRollback upgrades three pods, rolls them back, and upgrades them again.
func upgradeWithRollback(c *cluster, tag string) {
	c.deploy(3, "image.tag="+tag)
	_, err := c.run("helm", "rollback", "pontoon")
	c.check(err)
	c.settle(3)
	c.awaitBudget(1)
	c.step("rolled back")
	c.finishUpgrade(tag)
}

func (c *cluster) finishUpgrade(tag string) {
	c.deploy(3, "image.tag="+tag)
	c.awaitBudget(1)
	c.pontoon("cluster", "finish-upgrade", "--yes")
}

// TestClusterRenderedUpgrade takes over the budget that the nodes of 0.5.0 have written, and gives it back.
func TestClusterRenderedUpgrade(t *testing.T) {
	c := startReleased(t)
	if c == nil {
		return
	}
	c.rendered = true
	c.deployReleased(*budgetsDir)
	load := c.startWorkload("/load/")
	c.deploy(3, "image.tag=0.6.0")
	c.deployReleased(*budgetsDir)
	c.finishUpgrade("0.6.0")
	c.finishUpgrade("0.7.0")
	c.finishUpgrade("0.8.0")
	c.finishUpgrade("0.9.0")
	c.finishUpgrade("current")
	c.scale(4)
	c.awaitBudget(1)
	load.finish()
}

// TestClusterRenderedMigration upgrades pools of one pod from 0.4.0, whose policy guards their budget.
func TestClusterRenderedMigration(t *testing.T) {
	c := startReleased(t)
	if c == nil {
		return
	}
	c.rendered, c.pools, c.deployer = true, true, c.api.addDeployer()
	c.skipBackoff()
	c.deployReleased(*legacyDir)
	load := c.startWorkload("/load/")
	c.finishUpgrade("0.5.0")
	c.finishUpgrade("0.6.0")
	c.finishUpgrade("0.7.0")
	c.finishUpgrade("0.8.0")
	c.finishUpgrade("0.9.0")
	c.finishUpgrade("current")
	c.api.await("would be lost", "delete", "statefulset/pontoon-a", "--dry-run=server")
	c.drain("pontoon-a-0", "pontoon-b-0")
	load.finish()
}

// scaleOutAndIn starts with three pods. The last step reuses the volumes of removed nodes.
func scaleOutAndIn(c *cluster) {
	c.scale(9)
	nodes := c.kubelet.nodes()
	c.drain(nodes[0].Name, nodes[8].Name)
	c.scale(6)
	c.deploy(6, "config.leader-policy=spread")
	c.scale(3)
	c.scale(6)
	old, err := filepath.Glob(filepath.Join(c.kubelet.nodes()[5].root, "var/lib/pontoon/removed-*/data"))
	c.check(expect(len(old) == 1, "the data of the removed node: %v, %v", old, err))
}

func TestClusterPools(t *testing.T)             { testScaling(t, true, false) }
func TestClusterWithoutHooks(t *testing.T)      { testScaling(t, false, true) }
func TestClusterPoolsWithoutHooks(t *testing.T) { testScaling(t, true, true) }

func testScaling(t *testing.T, pools, rendered bool) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.pools, c.rendered = pools, rendered
	c.scale(3)
	load := c.startWorkload("/load/")
	scaleOutAndIn(c)
	c.reinstall(backupVolume)
	load.finish()
}

// TestClusterSmallPools drains pools of one pod, and adds and removes a pool that changes which pods are listed.
func TestClusterSmallPools(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.pools = true
	c.scale(3)
	load := c.startWorkload("/load/")
	c.drain("pontoon-a-0", "pontoon-b-0")
	before := c.kubelet.nodes()
	c.deploy(5, "pools.0.replicaCount=1,pools.1.replicaCount=1")
	c.checkThreeReplicas()
	c.deploy(3, "pools.0.replicaCount=0,pools.1.replicaCount=0")
	c.check(expect(slices.Equal(c.kubelet.nodes(), before), "a change of pools has restarted other pods"))
	load.finish()
}

func (c *cluster) checkThreeReplicas() {
	c.t.Helper()
	var status struct{ Tolerance int }
	c.check(c.query(&status, "cluster", "status"))
	c.check(expect(status.Tolerance == 1, "the cluster tolerates %d failures, so it does not have three replicas", status.Tolerance))
}

// TestClusterRequiredZones: a pod waits for a machine in the third zone, but uneven zones keep none from its volume.
func TestClusterRequiredZones(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	const zone = "--selector=topology.kubernetes.io/zone"
	c.api.must("cordon", zone+"=c")
	c.check(c.apply("zones.required=true"))
	c.api.await("didn't match pod topology spread constraints", "get", "pods", "-o=jsonpath={..message}")
	c.api.must("uncordon", zone+"=c")
	c.settle(3)
	c.api.must("cordon", zone+"!=a")
	c.deploy(5, "replicaCount=5") // a restart would leave a pod pending
	c.api.must("uncordon", zone+"!=a")
	c.deploy(5, "config.leader-policy=spread")
}

// An age key whose bytes are all 0x42.
const (
	identity  = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX"
	recipient = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj"
)

// TestClusterLargeRestore restores an earlier revision of an encrypted backup into zone pools, on volumes that are
// smaller than the data.
func TestClusterLargeRestore(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	const dataMiB, volumeMiB = 224, 192
	blob := func(i int) (key, value string) {
		incompressible := make([]byte, 1<<20)
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(incompressible)
		return fmt.Sprintf("/blobs/%02x", i), string(incompressible)
	}
	c.deploy(3, backupVolume)
	c.pontoon("balance", "settings", "splitBytes=8MiB", "--yes") // ranges and memtables shrink with the volumes
	c.pontoon("range", "presplit", "/blobs/", "--ranges=64", "--alphabet=hex", "--yes")
	client, revision := c.client(), int64(0)
	for i := range dataMiB {
		key, value := blob(i)
		r, err := client.Put(t.Context(), key, value)
		c.check(err)
		revision = r.Header.Revision
	}
	c.pontoon("backup", "create", "/mnt/backups/old", "--recipient", recipient)
	_, err := client.Put(t.Context(), "/blobs/00", "a mistake")
	c.check(err)
	c.pontoon("backup", "create", "/mnt/backups/old", "--recipient", recipient)

	c.pools = true
	c.createSecret("key", map[string][]byte{"identity": []byte(identity)})
	c.restore(9, fmt.Sprintf("restore.revision=%d,restore.identitySecret=key,size.disk=%dMi,config.engine-memtable-bytes=2MiB", revision, volumeMiB))
	load := c.startWorkload("/load/")
	c.awaitZoneTolerance()

	// A pod that still has the restore values does not need the backup to rejoin.
	c.check(os.RemoveAll(filepath.Join(c.kubelet.pod("pontoon-a-0").root, "mnt/backups/old")))
	c.loseVolume("pontoon-a-0")
	load.finish()
	stored := c.list("/blobs/")
	for i := range dataMiB {
		key, value := blob(i)
		c.check(expect(stored[key] == value, "%s is not restored", key))
	}
}

// TestClusterLostPods: pods lose their volumes, including all those that bootstrapped the cluster, and all crash.
func TestClusterLostPods(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.deploy(6, "replicaCount=6")
	load := c.startWorkload("/load/")

	_, listed := c.size(3)
	c.decommission("pontoon-5", listed...)
	c.replaceVolumes(listed...)
	c.settle(6)
	c.step("replaced %v", listed)

	// The same, while the pods with the data have no addresses.
	c.decommission("pontoon-5", listed...)
	c.available.Store(false)
	for _, p := range c.kubelet.nodes()[3:] {
		c.kubelet.held.Store(p.Name, true)
		c.api.must("delete", "pod", p.Name)
	}
	waits := func() int { return strings.Count(c.kubelet.log("pontoon-0"), "until all expected nodes respond") }
	before := waits()
	c.replaceVolumes(listed...)
	c.eventually(func() error { return expect(waits() > before+1, "pontoon-0 does not wait for the other pods") })
	c.kubelet.held.Clear()
	c.settle(6)
	c.available.Store(true)
	c.step("replaced %v during an outage", listed)

	c.loseVolume("pontoon-1")

	c.available.Store(false)
	c.kubelet.exitsExpected.Store(true)
	for _, p := range c.kubelet.nodes() {
		p.signal(syscall.SIGKILL)
	}
	c.settle(6)
	c.available.Store(true)
	load.finish()
}

// TestClusterOutgrown: as with Kustomize, the pods expect only three nodes. Those lose their volumes while the fourth is down.
func TestClusterOutgrown(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.rendered = true
	c.deploy(4, "replicaCount=4,config.bootstrap-expect=3")
	c.api.await("pontoon-3", "get", "service", "pontoon-peers", "-o=jsonpath={.metadata.annotations.pontoon-members}")
	c.kubelet.held.Store("pontoon-3", true)
	_, all := c.size(4)
	for _, name := range all[:3] { // so that none of them meets a node with data
		c.kubelet.held.Store(name, true)
		c.api.must("delete", "persistentvolumeclaim", "data-"+name, "--wait=false")
	}
	c.api.must(append([]string{"delete", "pods"}, all...)...)
	for _, name := range all[:3] {
		c.kubelet.held.Delete(name)
	}
	advice := regexp.MustCompile(`run: kubectl (annotate .* pontoon-members-)`)
	var found [][]string
	c.eventually(func() error {
		found = advice.FindAllStringSubmatch(c.kubelet.log("pontoon-0"), -1)
		_, unready := c.kubelet.anyReady()
		c.check(expect(unready != nil, "a second cluster has started"))
		return expect(len(found) > 1, "pontoon-0 does not wait for the fourth pod")
	})
	c.api.must(strings.Fields(found[0][1])...)
	c.eventually(func() error {
		_, err := c.kubelet.anyReady()
		return err
	})
}

// TestClusterHooks: a scale-in fails while a leaving node is down, skips a pod that never ran, and works with
// authentication, as does the backup job.
func TestClusterHooks(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	c.deploy(4, "replicaCount=4,"+scheduledBackups)
	load := c.startWorkload("/load/")

	// Only the jobs, which may share a machine with a node, can be scheduled now.
	machine := func(pod string) string { return c.kubelet.pod(pod).Spec.NodeName }
	last := machine("pontoon-3")
	c.api.must("cordon", "--selector=kubernetes.io/hostname!="+machine("pontoon-0"))
	c.check(c.apply("replicaCount=5"))
	c.api.must("delete", "pod", "pontoon-3")
	c.eventually(func() error {
		_, err := c.kubelet.pod("pontoon-0").exec("pontoon", "node", "decommission", "pontoon-3", "--dry-run")
		return expect(err != nil, "pontoon-3 still counts as reachable")
	})
	c.rejects("replicaCount=3", "pontoon-scale-in")
	c.check(expect(strings.Contains(c.kubelet.log("pontoon-scale-in-*"), "unreachable"), "the job does not name the cause"))
	c.api.await("5", "get", "statefulset", "pontoon", "-o=jsonpath={.spec.replicas}")

	// pontoon-4 must not take the machine, so its claim waits for a volume that does not exist.
	c.api.must("patch", "persistentvolumeclaim", "data-pontoon-4", "-p", `{"spec":{"volumeName":"missing"}}`)
	c.api.must("uncordon", last)
	c.eventually(func() error {
		_, err := c.kubelet.pod("pontoon-0").exec("pontoon", "cluster", "status")
		return err
	})
	load.finish()

	first := c.kubelet.pod("pontoon-0")
	for _, args := range []string{"user add root:example", "auth enable"} {
		_, err := first.exec("etcdctl", append(strings.Fields(args), "--endpoints="+first.host()+":2379")...)
		c.check(err)
	}
	c.createSecret("root", map[string][]byte{"password": []byte("example")})
	c.user, c.password = "root", "example"
	authenticated := c.startWorkload("/authenticated/")
	c.deploy(3, "replicaCount=3,backup.every=17m,auth.rootPasswordSecret=root")
	authenticated.finish()
	load.checkStored()
	schedule := c.pontoon("backup", "schedule")
	c.check(expect(strings.Contains(schedule, "17m"), "the schedule has not changed:\n%s", schedule))
}
