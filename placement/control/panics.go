package control

import (
	"errors"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// panicShown is how long status reports a panic. It spans several plans, so a recurring one is reported without gaps.
const panicShown = 3 * planWithin

// plannerPanic is the most recent panic of a plan, a preview or an overview.
type plannerPanic struct {
	text string
	at   time.Time
}

func (p *plannerPanic) recent() bool { return p != nil && time.Since(p.at) < panicShown }

// protect turns a panic of f into an error and a problem in status. Every placement leader plans from the same catalog,
// so a crash would repeat on each of them until the cluster had lost its quorum. f must not change replicated state
// except by proposals, and must not call the planner while it holds a lock.
func (s *Service) protect(f func() error) error {
	err := tasks.Protect(f)
	if _, panicked := errors.AsType[*tasks.PanicError](err); !panicked {
		return err
	}
	p := &plannerPanic{strings.ToValidUTF8(err.Error(), "?"), time.Now()}
	if last := s.findings.panicked.Swap(p); !last.recent() || last.text != p.text {
		s.log.Error("failed to plan: "+p.text, tasks.Stack(err))
	}
	return status.Error(codes.Internal, "pontoon: "+p.text)
}

// forgetPlan drops the last plan after a failed one, so that status and metrics do not show it as current.
func (s *Service) forgetPlan() {
	s.findings.forget()
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	s.reports.plan, s.reports.seen.cluster = nil, nil
}

// addPanic reports a recent panic in an overview.
func (f *findings) addPanic(out *pontoonpb.OverviewResponse) {
	if p := f.panicked.Load(); p.recent() {
		overview.Add(out, problem.PlannerFailed.New("planning failed, so ranges may not be repaired or rebalanced: "+p.text))
	}
}
