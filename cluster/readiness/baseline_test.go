package readiness

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// countingNode counts the times that it is told to transfer its leaderships.
type countingNode struct {
	cluster
	handovers atomic.Int64
}

func (n *countingNode) HandOver() { n.handovers.Add(1) }

// TestAwaitBaseline: only a cluster that is known to lack the baseline costs a node its leaderships, and makes it name the
// remedy. Any other failure just delays it.
func TestAwaitBaseline(t *testing.T) {
	for name, tc := range map[string]struct {
		state state
		waits time.Duration
	}{
		"finalized":           {state{}, 0},
		"never finalized":     {state{noBaseline: true}, healedAfter},
		"no placement leader": {state{err: errors.New("no leader")}, healedAfter},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := &countingNode{cluster: cluster{tc.state, time.Now()}}
				core, logs := observer.New(zap.WarnLevel)
				g, board := New(), &problem.Board{}
				var passed atomic.Bool
				go func() {
					passed.Store(g.AwaitBaseline(t.Context(), Config{Placement: node, Node: node, Problems: board, Logger: zap.New(core)}))
				}()

				time.Sleep(time.Minute)
				if passed.Load() != (tc.waits == 0) {
					t.Fatalf("passed after a minute: %v", passed.Load())
				}
				for sign, shown := range map[string]bool{
					"declines to lead": g.LacksBaseline(),
					"hands over":       node.handovers.Load() == 1,
					"logs the remedy":  logs.FilterField(zap.String("remedy", problem.NoBaseline.Remedy)).Len() > 0,
					"reports it":       len(board.List()) > 0,
					"fails with it":    strings.Contains(g.Check(t.Context()).Error(), "finish-upgrade"),
				} {
					if shown != tc.state.noBaseline {
						t.Errorf("the node %s: %v", sign, shown)
					}
				}

				time.Sleep(tc.waits)
				if !passed.Load() || g.LacksBaseline() || len(board.List()) > 0 {
					t.Errorf("with the baseline: passed %v, declines to lead %v, problems %v", passed.Load(), g.LacksBaseline(), board.List())
				}
			})
		})
	}
}
