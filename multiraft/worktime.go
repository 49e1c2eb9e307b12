package multiraft

import "time"

// One of turnSampleEvery turns is timed, and stands for them all. That keeps the clock off the path of most. It is a
// prime, because kinds of turns alternate.
const turnSampleEvery = 7

// turnTimer estimates how long a group occupies workers.
type turnTimer struct{ turns int8 }

// run runs a turn, and returns the time to count for it.
func (t *turnTimer) run(turn func()) time.Duration {
	if t.turns = (t.turns + 1) % turnSampleEvery; t.turns != 0 {
		turn()
		return 0
	}
	began := time.Now()
	turn()
	return turnSampleEvery * time.Since(began)
}
