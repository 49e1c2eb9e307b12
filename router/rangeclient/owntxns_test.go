package rangeclient

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// A transaction stays on its client's node only under load, and only if none of its keys is hot.
func TestOwnTxns(t *testing.T) {
	key := func(k string) []ids.Span { return []ids.Span{userSpan([]byte(k), nil)} }
	var o ownTxns
	for i := range txnsCrowd.Get() {
		if o.enter(eval.Spans{Writes: key(fmt.Sprint(i))}) {
			t.Fatalf("%d transactions count as load", i)
		}
	}
	for name, c := range map[string]struct {
		spans eval.Spans
		stays bool
	}{
		"other keys":       {eval.Spans{Writes: key("a"), Reads: key("b")}, true},
		"writes a hot key": {eval.Spans{Writes: key("1")}, false},
		"reads a hot key":  {eval.Spans{Writes: key("a"), Reads: key("1")}, false},
		"writes a span":    {eval.Spans{Writes: []ids.Span{userSpan([]byte("a"), []byte("z"))}}, false},
	} {
		if got := o.enter(c.spans); got != c.stays {
			t.Errorf("%s: stays is %v", name, got)
		}
		o.leave(c.spans)
	}
	if o.n != txnsCrowd.Get() || len(o.writers) != txnsCrowd.Get() {
		t.Errorf("%d transactions and %d keys are left", o.n, len(o.writers))
	}
}
