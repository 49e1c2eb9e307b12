package router

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router/replicas"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Client sends requests to the ranges of the cluster, wherever these are. Its methods may be called
// concurrently.
type Client struct {
	// Set by New.
	cfg       Config
	self      ids.NodeID
	timeout   time.Duration // the time limit of one client request
	ranges    Ranges
	sender    Sender
	sequencer Sequencer
	metrics   *metrics
	memory    *budget.Broker

	cache    *cache
	resolver *resolver
	leaders  *leaderTracker
	breakers *breaker.Set
	waiters  waiters
	requests *requestLog
	seen     *watermarks
	exposed  *exposed
	streams  openStreams
	confirms *confirmer
	serving  atomic.Int64 // see ForwardedBytes
	multi    *multicall.Client
	scans    scanSlots
	disk     diskread.Gate
	served   *tasks.Group // reads for other nodes, and directory look-ups
	forwards *tasks.Group // requests that this node coordinates for others
	probes   *tasks.Group // of the breakers and of followers: at most one for each range, or pair of nodes

	forwardedReads atomic.Int32 // how many of forwards are read-only Txns
}

// New makes a client. It starts nothing: the first request does.
func New(cfg Config, deps Deps) (*Client, error) {
	if cfg.Node == 0 {
		return nil, errors.New("router: missing node ID")
	}
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	cfg.SlowRequest = cmp.Or(cfg.SlowRequest, 300*time.Millisecond)
	cfg.ChunkBytes = cmp.Or(cfg.ChunkBytes, eval.DefaultLimits.MaxRequestBytes)
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	c := &Client{
		cfg: cfg, self: cfg.Node, timeout: 5*time.Second + 2*cfg.ElectionTimeout,
		ranges: deps.Ranges, sender: deps.Sender, sequencer: deps.Sequencer,
		metrics: newMetrics(cfg.Registerer), memory: deps.Memory, disk: deps.Disk,
	}
	c.served, c.forwards, c.probes = tasks.New(servedMax), tasks.New(forwardsMax), tasks.New(0)
	c.breakers = breaker.New(breaker.Config{
		Ranges: c, Alive: c.Alive, MayBeLeaderless: c.MayBeLeaderless, Timeout: c.timeout, Tasks: c.probes, Logger: cfg.Logger,
	})
	c.multi = newMultiClient(c.sender)
	c.cache, c.seen = newCache(cfg.Node), &watermarks{}
	c.exposed = &exposed{cache: c.cache, ranges: c.ranges}
	c.scans.mu.free = runtime.GOMAXPROCS(0)
	c.cache.learned = cfg.OnDescriptor
	c.resolver = &resolver{
		cache: c.cache, dir: deps.Directory, ranges: c.ranges, tasks: c.served, timeout: c.timeout, log: cfg.Logger,
	}
	c.leaders = &leaderTracker{self: c.self, ranges: c.ranges, sender: c.sender, cache: c.cache, resolver: c.resolver}
	c.leaders.replicas = c.newChooser()
	c.requests = &requestLog{
		self: c.self, threshold: cfg.SlowRequest, caller: cfg.Caller, tracer: cfg.Tracer, log: cfg.Logger,
		slowCount: c.metrics.slow,
	}
	gets := &getRunner{
		self: c.self, ranges: c.ranges, sequencer: c.sequencer, tasks: c.served, disk: c.disk, memory: c.memory,
		electionTimeout: cfg.ElectionTimeout, timeout: c.timeout,
		exposed: c.exposed, leaders: c.leaders, seen: c.seen, requests: c.requests, metrics: c.metrics,
	}
	c.confirms = &confirmer{
		self: c.self, ranges: c.ranges, sender: c.sender, sequencer: c.sequencer, gets: gets,
		ctx: c.served.Context(), calls: c.metrics.confirms, timeout: 2 * cfg.ElectionTimeout,
	}
	c.confirms.init()
	return c, nil
}

// servedMax limits the concurrent reads that this node serves for other nodes. They wait for disks and claims, so
// admitting more would only lengthen the queues.
const servedMax = 8192

// Close fails the requests that still wait, and waits for the client's goroutines. Later requests fail.
func (c *Client) Close() error {
	c.forwards.Close()
	c.probes.Close()
	c.served.Close()
	c.confirms.close()
	return nil
}

// Node returns the id of this node.
func (c *Client) Node() ids.NodeID { return c.self }

// Breakers returns the circuit breakers of the ranges, which all services of the node share.
func (c *Client) Breakers() *breaker.Set { return c.breakers }

// Learn adds descriptors to the cache, if they are newer than what it has.
func (c *Client) Learn(ds ...*ids.Descriptor) { c.cache.learn(ds) }

// NoteAnswered records a revision that is about to be sent to a client of this node. Later reads are not
// older.
func (c *Client) NoteAnswered(r int64) { raise(&c.seen.revision, r) }

// NoteCompacted records a compaction floor that a client of this node knows.
func (c *Client) NoteCompacted(floor ids.Revision) { raise(&c.seen.floor, int64(floor)) }

// Compacted returns the greatest compaction floor that a client of this node may know.
func (c *Client) Compacted() ids.Revision { return ids.Revision(c.seen.floor.Load()) }

// Known returns the greatest revision that this node has heard of, or sent in a response.
func (c *Client) Known() int64 { return max(c.seen.revision.Load(), int64(c.sequencer.Current()), 1) }

const (
	// refreshBudget is how long Refresh waits for the sequencer.
	refreshBudget = 200 * time.Millisecond
	// leaderlessAfter is the number of election timeouts without a response after which the sequencer counts as gone.
	leaderlessAfter = 2
)

// Refresh raises Known to the revision of every write that completed before the call. An idle node would otherwise
// hear of the writes at other nodes only with the sequencer's next keep-alive.
//
// Its callers must also respond without quorum, so it gives up after refreshBudget, or at once if the sequencer is gone.
func (c *Client) Refresh(ctx context.Context) {
	if c.sequencer.Silent() > leaderlessAfter*c.cfg.ElectionTimeout {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, refreshBudget)
	defer cancel()
	_, _, _ = c.sequencer.Confirm(ctx) // a response raises the sequencer's Current
}

// metrics measure the work between requests and ranges.
type metrics struct {
	retries, confirms, settles, slow prometheus.Counter
	followerReads, suspensions       prometheus.Counter
}

// served counts a read that another node has served.
func (m *metrics) served(at replicas.Choice) {
	if at.Follower() {
		m.followerReads.Inc()
	}
}

func newMetrics(reg prometheus.Registerer) *metrics {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "pontoon", Subsystem: "router", Name: name, Help: help,
		})
	}
	m := &metrics{
		retries: counter("retries_total",
			"Retries of reads, and of writes that are known to have had no effect."),
		confirms: counter("confirm_calls_total",
			"Batched calls to other nodes to confirm range leadership for linearizable reads."),
		settles: counter("settles_total",
			"Times that a read waited for undecided transactions, counted once per range."),
		slow: counter("slow_requests_total", "Requests that took longer than the slow-request threshold."),
		followerReads: counter("follower_reads_total",
			"Gets, parts of lists, pages of history and feed subscriptions that a follower on another node served instead of the leader."),
		suspensions: counter("follower_suspensions_total",
			"Times that this node stopped reading at a follower because it failed, or was much slower than its leader."),
	}
	if reg != nil {
		reg.MustRegister(m.retries, m.confirms, m.settles, m.slow, m.followerReads, m.suspensions)
	}
	return m
}
