package router

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// The first transaction of a burst is preempted after it has taken its number, and enters last.
func TestLateTxnKeepsLoadRemembered(t *testing.T) {
	const burst = 2 * txnsRemembered
	var o txnRouter
	var chosen []coordinator
	for i := range uint64(burst) {
		chosen = append(chosen, o.enter(eval.Spans{}, (i+1)%burst, false, false))
	}
	for _, where := range chosen {
		o.leave(eval.Spans{}, where)
	}
	if got := o.enter(eval.Spans{}, burst, false, false); got != atHub {
		t.Errorf("the next burst begins at coordinator %d, want the hub", got)
	}
}

func TestLateTxnKeepsRangeAtHub(t *testing.T) {
	const newest = 2 * txnsRemembered
	var r Route
	r.sentToHub(newest)
	r.sentToHub(1)
	if last := uint64(newest + txnsRemembered - 1); !r.usesHub(last) || r.usesHub(last+1) {
		t.Errorf("the range uses the hub until transaction %d, want %d", r.hubUntil.Load(), last+1)
	}
}

// On a slow network, one application's contention does not send the transactions of another to the hub.
func TestContentionOfOthersOnSlowNetwork(t *testing.T) {
	o := txnRouter{writers: map[string]int{}}
	enter := func(key string) coordinator {
		return o.enter(eval.Spans{Writes: []ids.Span{ids.UserSpan([]byte(key), nil)}}, 0, true, false)
	}
	for range 4 {
		enter("hot")
	}
	if hot, other := enter("hot"), enter("other"); hot != atHub || other != atAnchor {
		t.Errorf("the coordinators are %d and %d, want the hub and the anchor's leader", hot, other)
	}
}
