package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/api/cmdline"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"go.uber.org/zap"
)

// probeTimeout is how long a probe may take. Most probes give up after 2 s, so a later answer would be lost.
const probeTimeout = 1800 * time.Millisecond

// probeContext returns the context of a probe. It does not end with the request: to Go's HTTP server, a
// client that sends no more has gone. But nc and socat end their side at once, and then read.
func probeContext(r *http.Request) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(r.Context()), probeTimeout)
}

// handleOps adds the paths for operators and load balancers. The checks have etcd's names, because probes
// list these in ?exclude.
//
// While the node waits for its cluster, only /livez succeeds.
//
//   - /livez is about this process. If it fails, a restart may help. Failures of other nodes do not make it
//     fail.
//   - /readyz is about what this node can serve. It succeeds if any range can be served, because other ranges
//     may still have their majority.
//   - /health is /readyz with alarms and failed replicas, in etcd's older form. A drained node stays healthy.
func (s *Server) handleOps(mux *http.ServeMux) {
	mux.HandleFunc("/health", getOnly(s.serveHealth))
	works := check{"serializable_read", s.works}
	s.handleChecks(mux, "/livez", []check{works})
	s.handleChecks(mux, "/readyz", []check{
		{"data_corruption", func(context.Context) error {
			for _, a := range s.ownAlarms() {
				if a.Alarm == pb.AlarmType_CORRUPT {
					return fmt.Errorf("alarm activated: %s", a.Alarm)
				}
			}
			return nil
		}},
		works,
		{"linearizable_read", s.reachesSequencer},
		{"caught_up", s.caughtUp},
		{"non_learner", s.notLearner},
		{"not_drained", s.notDrained},
	})
	mux.HandleFunc("/version", getOnly(serveVersion))
	mux.HandleFunc("/debug/vars", getOnly(cmdline.Vars))
	for path, h := range s.cfg.Handlers {
		mux.Handle(path, h)
	}
}

func (s *Server) works(context.Context) error {
	return s.cfg.Stuck()
}

func (s *Server) notDegraded(context.Context) error {
	return s.cfg.Degraded()
}

// reachesSequencer makes an exchange with the sequencer, as every linearizable read does. It reads no range,
// because a range without a majority says nothing about the others.
func (s *Server) reachesSequencer(ctx context.Context) error {
	if !s.isReady() {
		return errStarting
	}
	_, _, err := s.svc.cluster.Confirm(ctx)
	if router.IsContext(err) {
		return fmt.Errorf("timed out waiting for the sequencer")
	}
	if err != nil {
		return err
	}
	return s.svc.cluster.ReachesLeaders()
}

// errStarting is the answer of a node that still waits for its cluster.
var errStarting = errors.New("the node is starting: waiting for quorum")

func (s *Server) caughtUp(ctx context.Context) error {
	err := s.svc.caughtUp(ctx)
	if err == nil && !s.isReady() {
		return errStarting
	}
	return err
}

// notDrained takes a node that is about to be stopped out of load balancers. It still serves its clients.
func (s *Server) notDrained(ctx context.Context) error {
	if s.isReady() {
		return s.svc.cluster.InService(ctx)
	}
	return nil
}

func getOnly(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			w.Header().Set("Allow", http.MethodGet)
			http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
			return
		}
		h(w, r)
	}
}

// ownAlarms returns the alarms that concern this node. It leaves out full disks and quarantined replicas of
// other nodes, because this node can still serve.
func (s *Server) ownAlarms() []*pb.AlarmMember {
	return slices.DeleteFunc(slices.Clone(s.svc.cluster.Alarms()), func(a *pb.AlarmMember) bool {
		return a.MemberID != 0 && a.MemberID != uint64(s.svc.self)
	})
}

// serveHealth answers in etcd's form. ?exclude=ALARM ignores an alarm. With ?serializable=true the answer is
// about this process alone: liveness probes of older manifests use that.
func (s *Server) serveHealth(w http.ResponseWriter, r *http.Request) {
	reason := s.unhealthy(r)
	body, _ := json.Marshal(struct {
		Health string `json:"health"`
		Reason string `json:"reason"`
	}{fmt.Sprint(reason == ""), reason})
	if reason != "" {
		s.healths.failures.Inc()
		s.log.Warn("/health is false", zap.String("reason", reason))
		http.Error(w, string(body), http.StatusServiceUnavailable)
		return
	}
	s.healths.successes.Inc()
	_, _ = w.Write(body)
}

// unhealthy returns why the node is not healthy, or "" if it is.
func (s *Server) unhealthy(r *http.Request) string {
	query := r.URL.Query()
	excluded := querySet(r, "exclude")
	for _, a := range s.ownAlarms() {
		if !excluded[a.Alarm.String()] {
			return "ALARM " + a.Alarm.String()
		}
	}
	checks := []func(context.Context) error{s.works, s.reachesSequencer, s.caughtUp, s.notDegraded}
	if query.Get("serializable") == "true" {
		checks = checks[:1]
	} else if s.svc.cluster.Raft().Leader == 0 {
		return "RAFT NO LEADER"
	}
	ctx, cancel := probeContext(r)
	defer cancel()
	for _, c := range checks {
		if err := c(ctx); err != nil {
			return fmt.Sprintf("RANGE ERROR:%s", err)
		}
	}
	return ""
}

func querySet(r *http.Request, key string) map[string]bool {
	set := make(map[string]bool)
	for _, v := range r.URL.Query()[key] {
		if v != "" {
			set[v] = true
		}
	}
	return set
}

// check is one named condition.
type check struct {
	name string
	run  func(context.Context) error
}

// handleChecks serves a set of checks at a path, and each single check below that path. ?exclude=NAME leaves
// a check out, and ?verbose lists the results.
func (s *Server) handleChecks(mux *http.ServeMux, path string, checks []check) {
	mux.HandleFunc(path, getOnly(func(w http.ResponseWriter, r *http.Request) {
		excluded := querySet(r, "exclude")
		var some []check
		for _, c := range checks {
			if !excluded[c.name] {
				some = append(some, c)
			}
		}
		s.serveChecks(w, r, path, some)
	}))
	for _, c := range checks {
		sub := path + "/" + c.name
		mux.HandleFunc(sub, getOnly(func(w http.ResponseWriter, r *http.Request) {
			s.serveChecks(w, r, sub, []check{c})
		}))
	}
}

func (s *Server) serveChecks(w http.ResponseWriter, r *http.Request, path string, checks []check) {
	var list bytes.Buffer
	failed := false
	ctx, cancel := probeContext(r)
	defer cancel()
	for _, c := range checks {
		if err := c.run(ctx); err != nil {
			failed = true
			fmt.Fprintf(&list, "[-]%s failed: %v\n", c.name, err)
		} else {
			fmt.Fprintf(&list, "[+]%s ok\n", c.name)
		}
	}
	if failed {
		s.log.Warn("health check failed", zap.String("path", path), zap.String("reason", list.String()))
		http.Error(w, list.String(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if _, verbose := r.URL.Query()["verbose"]; verbose {
		_, _ = w.Write(list.Bytes())
	}
	fmt.Fprint(w, "ok\n")
}

// serveVersion returns the versions of etcd's API and data files with which this node is compatible.
func serveVersion(w http.ResponseWriter, _ *http.Request) {
	body, _ := json.Marshal(version.Versions{
		Server: version.Version, Cluster: version.Cluster(version.Version) + ".0", Storage: storageVersion,
	})
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(body)
}
