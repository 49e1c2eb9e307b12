package applications

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	machines    = 40
	nodeLeases  = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	renewPeriod = 8 * time.Second
	podWorkers  = 8

	nodeJSON = `{"metadata": {"name": "node-%d"}, "status": {
		"capacity": {"cpu": "64", "memory": "256Gi", "pods": "1000"},
		"conditions": [{"type": "Ready", "status": "True"}]}}`
	// The node controller ignores all renewals of a lease that it has first seen without a renewTime.
	nodeLeaseJSON = `{"metadata": {"name": "node-%[1]d"},
		"spec": {"holderIdentity": "node-%[1]d", "leaseDurationSeconds": 40, "renewTime": %[2]q}}`
	runningJSON = `{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}`
)

// kubelets stands in for the machines of a Kubernetes cluster. It registers nodes, renews their leases, reports
// scheduled pods as ready and removes terminating ones. It runs no containers.
type kubelets struct{ api }

// run returns when ctx ends.
func (k kubelets) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for i := range machines {
		k.insist(ctx, http.MethodPost, "/api/v1/nodes", fmt.Sprintf(nodeJSON, i))
		k.insist(ctx, http.MethodPost, nodeLeases, fmt.Sprintf(nodeLeaseJSON, i, renewTime()))
		wg.Go(func() { k.renewLease(ctx, i) })
	}
	work := make(chan pod, 4**pods) // large enough that the apiserver does not end the watch as too slow
	defer close(work)
	for range podWorkers {
		wg.Go(func() {
			for p := range work {
				k.sync(ctx, p)
			}
		})
	}
	for pause(ctx, time.Second) {
		k.watchPods(ctx, work)
	}
}

// renewLease does not wait for other nodes: on a busy machine, a round of all of them would outlast their grace period.
func (k kubelets) renewLease(ctx context.Context, i int) {
	for pause(ctx, renewPeriod) {
		k.insist(ctx, http.MethodPatch, fmt.Sprint(nodeLeases, "/node-", i), fmt.Sprintf(`{"spec": {"renewTime": %q}}`, renewTime()))
	}
}

func renewTime() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }

type pod struct {
	Metadata struct{ Name, Namespace, DeletionTimestamp string }
	Status   struct{ Conditions []condition }
}

type condition struct{ Type, Status string }

// watchPods passes on the scheduled pods and their changes, until the watch fails.
func (k kubelets) watchPods(ctx context.Context, work chan<- pod) {
	r, err := k.open(ctx, http.MethodGet, "/api/v1/pods?watch=1&fieldSelector=spec.nodeName!%3D", "")
	if err != nil {
		return
	}
	defer func() { _ = r.Close() }()
	for events := json.NewDecoder(r); ; {
		var event struct {
			Type   string
			Object pod
		}
		if events.Decode(&event) != nil {
			return
		}
		if event.Type == "ADDED" || event.Type == "MODIFIED" {
			work <- event.Object
		}
	}
}

func (k kubelets) sync(ctx context.Context, p pod) {
	path := "/api/v1/namespaces/" + p.Metadata.Namespace + "/pods/" + p.Metadata.Name
	switch {
	case p.Metadata.DeletionTimestamp != "":
		k.insist(ctx, http.MethodDelete, path+"?gracePeriodSeconds=0", "")
	case !slices.Contains(p.Status.Conditions, condition{"Ready", "True"}):
		k.insist(ctx, http.MethodPatch, path+"/status", runningJSON)
	}
}

// insist repeats a request until it succeeds, or an earlier attempt or a deletion has made it unnecessary.
func (a api) insist(ctx context.Context, method, path, body string) {
	unnecessary := http.StatusNotFound
	if method == http.MethodPost {
		unnecessary = http.StatusConflict
	}
	for {
		err := a.send(ctx, method, path, body)
		status, _ := errors.AsType[*statusError](err)
		if err == nil || status != nil && status.code == unnecessary || !pause(ctx, 500*time.Millisecond) {
			return
		}
	}
}

// pause sleeps, and reports whether ctx is still live.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
