package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	namespacePath = "/api/v1/namespaces/pontoon/"
	// Machine a0 is in zone a. A zone has room for its pods while two machines are drained.
	zones           = "abc"
	machinesPerZone = 6
	pollInterval    = 400 * time.Millisecond
	// missingTag is the tag of an image that cannot be pulled.
	missingTag = "missing"
)

// kubelet runs the pods of all machines as processes, and provisions zonal volumes. It does not enforce network
// policies or resource limits, apart from the size of volumes.
type kubelet struct {
	t    *testing.T
	api  *controlPlane
	dir  string // has the images, the volumes and the pods' root directories
	logs string
	// beforeStop is called before a deleted pod gets its signal.
	beforeStop func(*pod)
	// exitsExpected is set while a node's process may end by itself.
	exitsExpected atomic.Bool
	// noEgress keeps the pods that start from reaching the apiserver.
	noEgress atomic.Bool
	// held has the names of pods that do not start yet, as if their volumes were still being attached.
	held sync.Map
	// everReady has the IDs of the nodes that have been ready.
	everReady sync.Map
	wg        sync.WaitGroup

	claims   *mirror[*corev1.PersistentVolumeClaim]
	specs    *mirror[*corev1.Pod]
	services *mirror[*corev1.Service]

	// Owned by sync.
	seen   map[string]bool // UIDs of pods and claims
	lastIP netip.Addr

	mu   sync.Mutex
	pods map[string]*pod // by name; guarded by mu
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sleep reports whether ctx is still active after d.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// startKubelet registers the machines, and runs their pods until the test ends.
func startKubelet(t *testing.T, api *controlPlane, beforeStop func(*pod)) *kubelet {
	k := &kubelet{
		t: t, api: api, dir: t.TempDir(), logs: filepath.Join(cmp.Or(*logsDir, t.TempDir()), t.Name()), beforeStop: beforeStop,
		seen: map[string]bool{}, lastIP: netip.MustParseAddr("127.1.0.0"), pods: map[string]*pod{},
		claims:   startMirror[*corev1.PersistentVolumeClaim](api, namespacePath+"persistentvolumeclaims"),
		specs:    startMirror[*corev1.Pod](api, namespacePath+"pods"),
		services: startMirror[*corev1.Service](api, namespacePath+"services"),
	}
	must(t, os.RemoveAll(k.logs))
	must(t, os.MkdirAll(k.logs, 0o755))
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "")) // keeps the mounts in the test's namespace
	must(t, syscall.Mount("tmpfs", k.dir, "tmpfs", 0, ""))
	t.Cleanup(func() {
		k.wg.Wait()
		must(t, syscall.Unmount(k.dir, syscall.MNT_DETACH))
	})
	must(t, api.create("/apis/storage.k8s.io/v1/storageclasses", storagev1.StorageClass{
		ObjectMeta:  metav1.ObjectMeta{Name: "zonal", Annotations: map[string]string{"storageclass.kubernetes.io/is-default-class": "true"}},
		Provisioner: "example.com/zonal", VolumeBindingMode: new(storagev1.VolumeBindingWaitForFirstConsumer),
	}))
	capacity := corev1.ResourceList{"cpu": resource.MustParse("8"), "memory": resource.MustParse("32Gi"), "pods": resource.MustParse("20")}
	for _, name := range machines() {
		must(t, api.create("/api/v1/nodes", corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{
				corev1.LabelHostname: name, corev1.LabelTopologyZone: name[:1], corev1.LabelOSStable: "linux", corev1.LabelArchStable: "amd64",
			}},
			Status: corev1.NodeStatus{Capacity: capacity},
		}))
	}
	k.startDNS()
	k.wg.Go(func() {
		for sleep(t.Context(), pollInterval/4) {
			if err := k.sync(); err != nil {
				t.Errorf("kubelet: %v", err)
			}
		}
	})
	return k
}

func machines() (names []string) {
	for _, zone := range zones {
		for i := range machinesPerZone {
			names = append(names, fmt.Sprintf("%c%d", zone, i))
		}
	}
	return names
}

// addImage provides the files of the image with a tag. The tag "" stands for all others but missingTag.
func (k *kubelet) addImage(tag, files string) { must(k.t, copyImage(files, k.image(tag))) }

func (k *kubelet) image(tag string) string { return filepath.Join(k.dir, "image-"+tag) }

func (k *kubelet) sync() error {
	var errs error
	for _, claim := range k.claims.list() {
		if machine := claim.Annotations["volume.kubernetes.io/selected-node"]; machine != "" && !k.seen[string(claim.UID)] {
			k.seen[string(claim.UID)] = true
			errs = errors.Join(errs, k.provision(claim, machine[:1]))
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	specs := k.specs.list()
	for _, item := range specs {
		if _, held := k.held.Load(item.Name); !held && item.Spec.NodeName != "" && !k.seen[string(item.UID)] && k.pods[item.Name] == nil {
			k.seen[string(item.UID)] = true
			k.startLocked(item)
		}
	}
	for _, p := range k.pods {
		if !slices.ContainsFunc(specs, func(item *corev1.Pod) bool { return item.UID == p.UID && item.DeletionTimestamp == nil }) {
			p.delete()
		}
	}
	return errs
}

// provision creates a claim's volume. Unless it is ReadWriteMany, only the machines of one zone can mount it.
func (k *kubelet) provision(claim *corev1.PersistentVolumeClaim, zone string) error {
	dir := filepath.Join(k.dir, string(claim.UID))
	if err := errors.Join(
		os.Mkdir(dir, 0o755),
		syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("mode=777,size=", claim.Spec.Resources.Requests.Storage().Value())),
		os.Mkdir(filepath.Join(dir, "lost+found"), 0o700),
	); err != nil {
		return err
	}
	volume := corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "pv-" + string(claim.UID)}, Spec: corev1.PersistentVolumeSpec{
		Capacity: claim.Spec.Resources.Requests, AccessModes: claim.Spec.AccessModes, StorageClassName: "zonal",
		ClaimRef:               &corev1.ObjectReference{Namespace: claim.Namespace, Name: claim.Name, UID: claim.UID},
		PersistentVolumeSource: corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: dir}},
	}}
	if !slices.Contains(claim.Spec.AccessModes, corev1.ReadWriteMany) {
		inZone := []corev1.NodeSelectorRequirement{{Key: corev1.LabelTopologyZone, Operator: "In", Values: []string{zone}}}
		volume.Spec.NodeAffinity = &corev1.VolumeNodeAffinity{
			Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchExpressions: inZone}}},
		}
	}
	return k.api.create("/api/v1/persistentvolumes", volume)
}

// startLocked runs a pod. It gets a new address, even if it replaces a pod with its name.
func (k *kubelet) startLocked(spec *corev1.Pod) {
	k.lastIP = k.lastIP.Next()
	p := &pod{Pod: spec, k: k, ip: k.lastIP, root: filepath.Join(k.dir, string(spec.UID))}
	p.ctx, p.delete = context.WithCancel(k.t.Context())
	k.pods[p.Name] = p
	k.wg.Go(func() {
		if err := p.run(); err != nil {
			k.t.Errorf("pod %s: %v", p.Name, err)
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.pods, p.Name)
	})
}

// pod returns the pod with a name, or nil.
func (k *kubelet) pod(name string) *pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.pods[name]
}

// nodes returns the pods of StatefulSets, in order of name.
func (k *kubelet) nodes() []*pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	all := slices.SortedFunc(maps.Values(k.pods), func(a, b *pod) int { return cmp.Compare(a.Name, b.Name) })
	return slices.DeleteFunc(all, (*pod).isJob)
}

// anyReady returns a random node that is ready.
func (k *kubelet) anyReady() (*pod, error) {
	ready := slices.DeleteFunc(k.nodes(), func(p *pod) bool { return !p.isReady() })
	if len(ready) == 0 {
		return nil, errors.New("no pod is ready")
	}
	return ready[rand.IntN(len(ready))], nil
}

// log returns the output of all pods whose names have matched a pattern.
func (k *kubelet) log(pattern string) (text string) {
	files, _ := filepath.Glob(filepath.Join(k.logs, pattern))
	for _, file := range files {
		data, _ := os.ReadFile(file)
		text += string(data)
	}
	return text
}
