package control

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestUpgradeSeesRestarts: whether an upgrade can be finished depends on the release that a node runs now, even
// if its last report is from the process before.
func TestUpgradeSeesRestarts(t *testing.T) {
	now := clock.NewVirtual(1, time.Hour)
	s := newService(Config{Node: 1, Clock: now})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 7}}})
	s.reports.forget()
	report := func(features []string) {
		s.reports.take(now.Now(), &pontoonpb.NodeReport{Node: 1, Whole: true, Features: features})
	}
	start := func(features []string) {
		s.reports.registering(now.Now(), &pontoonpb.NodeRecord{Id: 1, DiskId: 7, Features: features})
	}
	impostor := func(features []string) {
		s.reports.registering(now.Now(), &pontoonpb.NodeRecord{Id: 1, DiskId: 8, Features: features})
	}
	for _, step := range []struct {
		name     string
		say      func([]string)
		features []string
		ready    bool
	}{
		{"old report", report, nil, false},
		{"another disk", impostor, catalog.Features(), false},
		{"upgraded", start, catalog.Features(), true},
		{"new report", report, catalog.Features(), true},
		{"rolled back", start, nil, false},
	} {
		now.Jump(time.Millisecond)
		step.say(step.features)
		if why := s.whyUnfinished(); (why == "") != step.ready {
			t.Errorf("%s: %q", step.name, why)
		}
	}
}

// TestUpgradeNeedsSpace: an upgrade is not finished while a node's cost of deletion is unknown, or does not fit.
func TestUpgradeNeedsSpace(t *testing.T) {
	now := clock.NewVirtual(1, time.Hour)
	s := newService(Config{Node: 1, Clock: now})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 7}}})
	s.reports.forget()
	s.reports.take(now.Now(), &pontoonpb.NodeReport{Node: 1, Whole: true})
	s.reports.registering(now.Now(), &pontoonpb.NodeRecord{Id: 1, DiskId: 7, Features: catalog.Features()})
	if !s.awaitsSpaceReports() {
		t.Error("the report of the earlier release counts")
	}
	for pendingMiB, want := range map[uint64]string{300: "", 345: "needs 20.0 MiB more free disk space"} {
		now.Jump(time.Millisecond)
		s.reports.take(now.Now(), &pontoonpb.NodeReport{
			Node: 1, Whole: true, Features: catalog.Features(),
			CapacityBytes: 1000 << 20, FreeBytes: 400 << 20, PendingReserveBytes: pendingMiB << 20,
		})
		why := s.whyUnfinished()
		if (why == "") != (want == "") || !strings.Contains(why, want) || s.awaitsSpaceReports() {
			t.Errorf("with a cost of %d MiB: got %q, want %q", pendingMiB, why, want)
		}
	}
}
