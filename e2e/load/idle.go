package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// The limits for 10,000 ranges on three nodes.
const (
	idleShareMax  = 0.05 // of one core, for each node
	restartMax    = 10 * time.Second
	reelectionMax = 2 * time.Second
)

// idle measures many ranges without load, then the restart and the death of nodes.
func (r *run) idle() error {
	settle := 10*time.Second + time.Duration(r.ranges)*time.Millisecond
	time.Sleep(settle)
	p := r.measure(fmt.Sprintf("%d ranges at rest", r.ranges), nil)
	var over error // the limits do not end the run
	if worst := slices.Max(p.cores); worst > idleShareMax {
		over = fmt.Errorf("a node takes %.3f cores at rest, more than %.3f", worst, idleShareMax)
	}
	n := r.cluster.Nodes[1]
	if err := n.Kill(); err != nil {
		return err
	}
	begun := time.Now()
	if err := n.Start(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.ctx, 2*time.Minute)
	defer cancel()
	if err := n.WaitReady(ctx); err != nil {
		return err
	}
	took := time.Since(begun)
	fmt.Printf("restart to serving: %v\n", took.Round(time.Millisecond))
	if took > restartMax {
		over = errors.Join(over, fmt.Errorf("a node takes %v to restart, more than %v", took, restartMax))
	}
	time.Sleep(settle / 2) // ranges woke because the node looked for their leaders
	return errors.Join(over, r.death())
}

// death kills the node with the most leaders. It waits until the others lead all ranges.
func (r *run) death() error {
	victim, most := 0, 0
	for i, n := range r.nodes {
		if led := ledBy(n); led > most {
			victim, most = i, led
		}
	}
	if err := r.cluster.Nodes[victim].Kill(); err != nil {
		return err
	}
	took, err := r.until(time.Minute, "new leaders", func() (bool, string) {
		leaders := 0
		for i, n := range r.nodes {
			if i != victim {
				leaders += ledBy(n)
			}
		}
		all := r.ranges + 1 // one holds the records of leases
		return leaders >= all, fmt.Sprintf("%d of %d ranges have leaders", leaders, all)
	})
	fmt.Printf("%d ranges lost their leader; they have others after %v\n", most, took.Round(time.Millisecond))
	if err == nil && took > reelectionMax {
		err = fmt.Errorf("ranges are without leaders for %v, more than %v", took, reelectionMax)
	}
	return err
}

// ledBy returns the number of ranges that a node leads. A list of all ranges would delay elections, so it
// reads the node's metrics.
func ledBy(node string) (leaders int) {
	all, _ := metrics(node)
	for name, v := range all {
		if strings.HasPrefix(name, "pontoon_raft_groups{") && strings.Contains(name, `group="data"`) &&
			strings.Contains(name, `role="leader"`) {
			leaders += int(v)
		}
	}
	return leaders
}
