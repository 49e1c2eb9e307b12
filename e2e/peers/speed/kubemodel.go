package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
)

// kubeResource is all objects of one kind.
type kubeResource struct {
	name, prefix string
	bytes        int     // of an object
	perSecond    float64 // writes at the model's sustained peak
	// path returns what lies between the prefix and an object's number. Keys ascend with the numbers.
	path func(i int) string
	// revisions has the last acknowledged revision of each object, or 0 if it does not exist. An element belongs to
	// whoever writes the object.
	revisions []int64
	acks      ledger // since the caches were last verified
}

// objectDigits is the length of the number at the end of a key.
const objectDigits = 8

func (r *kubeResource) key(i int) string {
	return fmt.Sprintf("%s%s%0*d", r.prefix, r.path(i), objectDigits, i)
}

// objectOf is the inverse of key.
func objectOf(key []byte) (i int) {
	for _, digit := range key[max(0, len(key)-objectDigits):] {
		i = 10*i + int(digit-'0')
	}
	return i
}

// kubeModel is the objects and the write rates of a Kubernetes cluster.
type kubeModel struct {
	leases, nodes, pods, events *kubeResource
	large                       *kubeResource // a few objects near the request limit, which are not part of the mix
}

// newKubeModel sizes a cluster by its nodes. The numbers of pods and of stored events follow from that, unless they are given.
//
// A node renews its lease every ten seconds, and is updated every five minutes. The pods of 5,000 nodes are Kubernetes'
// limit, and those of 100,000 are what EKS has published. The model assumes six writes and five events for each new
// pod, and events live for an hour.
func newKubeModel(nodes, pods, events int) *kubeModel {
	newPods := bySize(nodes, 100, 300, 500) // per second
	pods = cmp.Or(pods, int(bySize(nodes, 150_000, 300_000, 900_000)))
	events = cmp.Or(events, int(5*newPods*3600))
	resource := func(name, prefix string, objects, bytes int, perSecond float64, path func(int) string) *kubeResource {
		return &kubeResource{
			name: name, prefix: "/registry/" + prefix + "/", bytes: bytes, perSecond: perSecond, path: path,
			revisions: make([]int64, objects),
		}
	}
	named := func(path string) func(int) string { return func(int) string { return path } }
	inNamespaces := func(objects int) func(int) string {
		return func(i int) string { return fmt.Sprintf("team-%03d/service-7d9c5b6f48-", i*1000/objects) }
	}
	return &kubeModel{
		leases: resource("leases", "leases", nodes, 500, float64(nodes)/10, named("kube-node-lease/zone-a-compute-node-")),
		nodes:  resource("nodes", "minions", nodes, 8000, float64(nodes)/300, named("zone-a-compute-node-")),
		pods:   resource("pods", "pods", pods, 10_000, 6*newPods, inNamespaces(pods)),
		events: resource("events", "events", events, 700, 5*newPods, inNamespaces(events)),
		large:  resource("large objects", "services/endpoints", 4, 1_400_000, 0, named("default/service-")),
	}
}

// bySize interpolates between the values for 5,000, 30,000 and 100,000 nodes, and is proportional outside them.
func bySize(nodes int, small, medium, large float64) float64 {
	switch n := float64(nodes); {
	case n <= 5000:
		return small * n / 5000
	case n <= 30_000:
		return small + (medium-small)*(n-5000)/25_000
	case n <= 100_000:
		return medium + (large-medium)*(n-30_000)/70_000
	default:
		return large * n / 100_000
	}
}

// cached returns the resources that apiservers watch. Events have no cache.
func (m *kubeModel) cached() []*kubeResource {
	return []*kubeResource{m.leases, m.nodes, m.pods, m.large}
}

// perSecond returns the rate of all writes at the model's peak.
func (m *kubeModel) perSecond() float64 {
	return m.leases.perSecond + m.nodes.perSecond + m.pods.perSecond + m.events.perSecond
}

// draw returns the resource of the mix's next write.
func (m *kubeModel) draw() *kubeResource {
	dice := rand.Float64() * m.perSecond()
	for _, r := range []*kubeResource{m.leases, m.nodes, m.pods} {
		if dice -= r.perSecond; dice < 0 {
			return r
		}
	}
	return m.events
}

// bytes returns the size of all keys and values, without history.
func (m *kubeModel) bytes() (sum float64) {
	for _, r := range append(m.cached(), m.events) {
		sum += float64(len(r.revisions) * (len(r.key(0)) + r.bytes))
	}
	return sum
}
