package admin

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// memoryLinesMax limits how many list flows (see budget.Flow) and clients a node reports.
const memoryLinesMax = 100

// Memory implements pontoonpb.AdminServer.
func (s *Service) Memory(
	ctx context.Context, r *pontoonpb.MemoryRequest,
) (*pontoonpb.MemoryResponse, error) {
	members, err := s.membersToAsk(ctx, ids.NodeID(r.GetNode()))
	if err != nil {
		return nil, err
	}
	parent := ctx
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	out := &pontoonpb.MemoryResponse{}
	failed := s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{Memory: true},
		func(_ *Member, resp *pontoonpb.NodeStatusResponse) error {
			out.Nodes = append(out.Nodes, resp.Memory)
			return nil
		})
	slices.SortFunc(out.Nodes, func(a, b *pontoonpb.NodeMemory) int { return cmp.Compare(a.Node, b.Node) })
	out.Errors = s.unanswered(parent, failed)
	return out, nil
}

// nodeMemory describes the memory of this node.
func (s *Service) nodeMemory() *pontoonpb.NodeMemory {
	m := &pontoonpb.NodeMemory{Node: uint64(s.deps.Node), Limit: s.deps.Memory.Limit(), Process: s.processUsage()}
	all, flows := s.deps.Memory.Usage()
	for _, c := range all {
		most := c.Most
		if m.Limit == 0 {
			most = 0
		}
		m.Classes = append(m.Classes, &pontoonpb.MemoryClass{
			Name: c.Class.String(), Granted: c.Granted, Most: most, Waiting: int64(c.Waiting),
			Refused: c.Refused,
		})
	}
	for _, f := range flows[:min(len(flows), memoryLinesMax)] {
		m.Lists = append(m.Lists, &pontoonpb.MemoryFlow{
			Client: f.Flow.Client, Prefix: []byte(f.Flow.Prefix), Granted: f.Granted,
			Waiting:  int64(f.Waiting),
			WaitedMs: f.Oldest.Milliseconds(),
		})
	}
	clients := s.deps.Clients()
	m.Clients = clients[:min(len(clients), memoryLinesMax)]
	return m
}

func (s *Service) processUsage() *pontoonpb.ProcessUsage {
	if cpu.Simulated() {
		return &pontoonpb.ProcessUsage{UptimeMs: time.Since(s.started).Milliseconds()} // the rest differs in each replay
	}
	var size, resident uint64 // in pages
	if statm, err := os.ReadFile("/proc/self/statm"); err == nil {
		_, _ = fmt.Sscan(string(statm), &size, &resident) // resident stays 0, which means unknown
	}
	return &pontoonpb.ProcessUsage{
		UptimeMs: time.Since(s.started).Milliseconds(), CpuMs: (cpu.Time() - s.cpuAtStart).Milliseconds(),
		Cpus: uint32(runtime.GOMAXPROCS(0)), ResidentBytes: resident * uint64(os.Getpagesize()),
	}
}
