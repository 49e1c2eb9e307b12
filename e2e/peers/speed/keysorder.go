package main

import "fmt"

// orderedUndo measures an undo that keeps the order of revisions, for a tenth of -size keys. Each key has a revision
// of its own, as in a queue.
func orderedUndo(o *options) (figures []*figure, err error) {
	rising, random := keySet{"/rising/", o.size / 10}, keySet{"/shuffled/", o.size / 10}
	round := workload{run: func(b *bench) {
		r := newKeysRun(b)
		r.undoInOrder("rising", rising, rising.key)
		r.undoInOrder("random", random, random.shuffled)
		figures = mergeRound(figures, r.figures)
	}}
	for range o.rounds {
		if _, err := round.runOn(o, side{"pontoon", o.keySplits(rising, random)}); err != nil {
			return nil, err
		}
	}
	return figures, nil
}

// undoInOrder puts the keys in the order of key, deletes them, and measures their undo.
func (r *keysRun) undoInOrder(order string, s keySet, key func(i int) string) {
	parallel(keysCallers, s.size, func(i int) { must(r.client(i).Put(r.ctx, key(i), textValue(i, r.o.value))) })
	revision := r.revision()
	r.runCommand(s, "rm", "Deleted", "--yes")
	cost := r.runCommand(s, "undo", "Created", "--yes", "--to", revision)
	name := fmt.Sprintf("ordered undo of %d %s keys", s.size, order)
	r.figures = append(r.figures, &figure{Name: name, Unit: "/s", A: []float64{cost.rate(s)}})
}
