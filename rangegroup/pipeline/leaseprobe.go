package pipeline

// leaseProbe finds out whether the leader could respond to a lease renewal. That takes a proven exchange with the
// sequencer, and the commit of all earlier entries. Unlike a request, a probe delays no batch, wakes no sleeping
// replica, and does not count as load.
type leaseProbe struct {
	inFlight bool
	proven   bool   // its exchange has succeeded
	index    uint64 // the end of the log at that time
}

// start begins a probe, unless one is in flight.
func (p *leaseProbe) start(pl *Pipeline) {
	if p.inFlight {
		return
	}
	p.inFlight = true
	pl.confirm(func(c Claim, err error) {
		*p = leaseProbe{inFlight: err == nil, proven: err == nil, index: c.Index}
	})
}

// finish ends the probe if it has succeeded, and reports whether it has.
func (p *leaseProbe) finish(applied uint64) bool {
	if !p.proven || applied < p.index {
		return false
	}
	*p = leaseProbe{}
	return true
}
