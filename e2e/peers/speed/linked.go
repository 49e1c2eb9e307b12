package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// ballastBytes is the size of the values that make a linked store large. Nothing reads them.
const ballastBytes = 32 << 10

var createShape = shape{name: "create", run: appCall.create}

// linked lets a metadata store grow to -gib with default flags, while files are created. It has to stay one range.
func linked(o *options) ([]*figure, error) {
	if err := o.checkOnly("joined", "rates", "copies"); err != nil {
		return nil, err
	}
	nodes := o.nodes
	if o.selected("joined") {
		nodes = o.replicas
	}
	s := &linkedStore{turn: o.newSheet().startTurnOf("pontoon", nodes)}
	defer s.Stop()
	s.app = newApp(s.bench)

	s.show("load", "s", timed(s.grow)/1000)
	stop := s.createFiles()
	s.join(o.nodes - nodes)
	s.awaitRest()
	s.checkFailures("until placement rests", stop(), nil)
	s.checkOneRange("after the load")
	if o.selected("rates") {
		s.awaitIdle()
		s.compareRates()
		s.checkOneRange("after the rates")
	}
	if o.selected("copies") {
		s.replaceLostNode()
		s.returnFromBeyondLog()
		s.checkOneRange("after the copies")
	}
	return s.sheet.figures, nil
}

// linkedStore is a Pontoon cluster with the keys of a file system.
type linkedStore struct {
	*turn
	app *app

	mu   sync.Mutex
	down []int // guarded by mu: the indexes of the nodes that clients avoid
}

// grow writes -gib of values between the application's keys, in turns with creating files. At the same time, the nodes would
// throttle the large writes in favor of the small ones.
func (s *linkedStore) grow() {
	const steps, filesPerBatch = 10, 2
	batch := batchOf(ballastBytes)
	batches := max(1, int(s.o.gib*(1<<30))/ballastBytes/batch/steps)
	for step := range steps {
		if _, failure := s.app.drive(createShape, 64, time.Hour, filesPerBatch*batches); failure != "" {
			s.fail("while the store grows, no request fails", errors.New(failure))
		}
		parallel(loaders, batches, func(i int) { s.loadBallast(step*batches+i, batch) })
		s.logf("loaded %d%%", 100*(step+1)/steps)
	}
}

// loadBallast writes the n-th batch of values, which compress to half. All parts of the store grow alike.
func (s *linkedStore) loadBallast(n, batch int) {
	padding := strings.Repeat("v", ballastBytes/2)
	var ops []clientv3.Op
	for i := range batch {
		key := fmt.Sprintf("%s/ballast%012d", s.app.key(n), n*batch+i)
		ops = append(ops, clientv3.OpPut(key, randomValue(ballastBytes/2)+padding))
	}
	s.retry("load keys", func(ctx context.Context) error { return failure(s.liveClient().Txn(ctx).Then(ops...).Commit()) })
}

func (s *linkedStore) join(nodes int) {
	for range nodes {
		check(must(s.Join()).WaitReady(s.ctx))
		client := s.dial(len(s.Nodes) - 1)
		s.mu.Lock()
		s.clients = append(s.clients, client)
		s.mu.Unlock()
	}
}

// liveClient returns the client of a random node that is running.
func (s *linkedStore) liveClient() *clientv3.Client {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		if i := rand.IntN(len(s.clients)); !slices.Contains(s.down, i) {
			return s.clients[i]
		}
	}
}

// failedCreate is a file that could not be created.
type failedCreate struct {
	began, ended time.Time
	err          error
}

// createFiles creates up to 200 files per second until stop is called, which returns the failures.
func (s *linkedStore) createFiles() (stop func() []failedCreate) {
	const callers, pause, timeout = 8, 40 * time.Millisecond, 10 * time.Second
	var (
		wg       sync.WaitGroup
		stopped  atomic.Bool
		created  atomic.Int64
		failures [callers][]failedCreate
	)
	for caller := range callers {
		wg.Go(func() {
			for ; !stopped.Load(); time.Sleep(pause) {
				ctx, cancel := context.WithTimeout(s.ctx, timeout)
				began := time.Now()
				err := appCall{s.app, ctx, s.liveClient(), s.app.next + int(created.Add(1))}.create()
				cancel()
				if err != nil {
					failures[caller] = append(failures[caller], failedCreate{began, time.Now(), err})
				}
			}
		})
	}
	return func() []failedCreate {
		stopped.Store(true)
		wg.Wait()
		s.app.next += int(created.Load()) + 1
		s.logf("tried to create %d files", created.Load())
		return slices.Concat(failures[:]...)
	}
}

// checkFailures fails the run unless each failed request was in flight at a kill, or began within a failover of one.
func (s *linkedStore) checkFailures(when string, failures []failedCreate, kills []time.Time) {
	const failover = 3 * time.Second
	s.show(when+": failed requests", "", float64(len(failures)))
	for _, f := range failures {
		around := func(kill time.Time) bool { return f.ended.After(kill) && f.began.Before(kill.Add(failover)) }
		if !slices.ContainsFunc(kills, around) {
			s.fail(when+", no request fails", fmt.Errorf("at %s: %w", f.began.Format(time.TimeOnly), f.err))
			return
		}
	}
}

func (s *linkedStore) userRanges() (ranges []*pontoonpb.RangeInfo) {
	s.retry("list the ranges", func(ctx context.Context) error {
		resp, err := pontoonpb.NewAdminClient(s.liveClient().ActiveConnection()).RangeList(ctx, &pontoonpb.RangeListRequest{UserOnly: true})
		ranges = resp.GetRanges()
		return err
	})
	return ranges
}

func (s *linkedStore) checkOneRange(when string) {
	ranges := s.userRanges()
	s.show(when+": data of the first range, with history", "GiB", float64(ranges[0].SizeBytes)/(1<<30))
	s.showDiskUse(when)
	if len(ranges) != 1 {
		s.fail(when+", the store is one range", fmt.Errorf("it has %d", len(ranges)))
	}
}

// compareRates creates files in turns with an etcd that has the application's keys, but no ballast.
func (s *linkedStore) compareRates() {
	etcd := s.sheet.startTurn("etcd")
	defer etcd.Stop()
	other := newApp(etcd.bench)
	for round := range s.o.rounds {
		for _, callers := range s.o.callers {
			apps := []*app{s.app, other}
			if round%2 == 1 {
				slices.Reverse(apps)
			}
			cell := appCell{createShape.name, callers}
			samples := appRound{}
			for _, a := range apps {
				samples[appSide{a.store, 1}] = map[appCell]appSample{cell: a.measure(createShape, callers)}
			}
			for _, f := range samples.figures(s.o, cell) {
				s.sheet.add(f)
			}
		}
	}
}
