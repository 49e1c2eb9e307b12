package kube

import (
	"context"
	"net/http"
	"slices"
)

// exitRemoved is the exit code of a node that learns of its removal; see --removed-file.
const exitRemoved = 4

type condition struct{ Type, Status string }

type containerStatus struct {
	State, LastState struct{ Terminated struct{ ExitCode int } }
}

type pod struct {
	Metadata metadata
	Status   struct {
		Conditions        []condition
		ContainerStatuses []containerStatus
	}
}

// pod returns the zero value for a pod that does not exist.
func (a *API) pod(ctx context.Context, name string) (p pod, err error) {
	if err = a.get(ctx, "pods/"+name, &p); hasStatus(err, http.StatusNotFound) {
		err = nil
	}
	return p, err
}

func (p *pod) deleted() bool { return p.Metadata.Name == "" || p.Metadata.DeletionTimestamp != "" }

func (p *pod) ready() bool { return slices.Contains(p.Status.Conditions, condition{"Ready", "True"}) }

// decommissioned reports whether the node was running when it was removed, as opposed to lost.
func (p *pod) decommissioned() bool {
	return slices.ContainsFunc(p.Status.ContainerStatuses, func(s containerStatus) bool {
		return s.State.Terminated.ExitCode == exitRemoved || s.LastState.Terminated.ExitCode == exitRemoved
	})
}
