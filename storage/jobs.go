package storage

import "context"

// job is background work of the engine. It has a goroutine only while there is something to do.
type job struct {
	run            func(ctx context.Context)
	running, again bool // guarded by Engine.mu
}

// wake makes a job run at least once more, unless the engine is closed. It does not block.
func (e *Engine) wake(j *job) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if j.again = true; j.running || e.mu.closed {
		return
	}
	j.running = true
	e.jobs.Go(func() {
		for e.due(j) {
			j.run(e.working)
		}
	})
}

// due reports whether a job has to run again. Otherwise its goroutine has to end.
func (e *Engine) due(j *job) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	j.running, j.again = j.again && e.working.Err() == nil, false
	return j.running
}
