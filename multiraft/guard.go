package multiraft

// panicGuard records whether the state machine or Raft is running, so that Group.endTurn knows which one has panicked.
type panicGuard struct{ inStateMachine bool }

// stateMachine calls the state machine. An error stops the replica, as a panic of Raft does.
func (p *panicGuard) stateMachine(fn func() error) {
	p.inStateMachine = true
	err := fn()
	p.inStateMachine = false
	if err != nil {
		panic(err) // for endTurn
	}
}

// raft calls Raft on behalf of the state machine.
func (p *panicGuard) raft(fn func() error) error {
	was := p.inStateMachine
	p.inStateMachine = false
	err := fn()
	p.inStateMachine = was
	return err
}
