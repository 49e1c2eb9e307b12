package walltime

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestRead(t *testing.T) {
	const s, h, silent = time.Second, time.Hour, time.Duration(1)
	type skews = []time.Duration
	for name, tc := range map[string]struct {
		skews            skews // the first is this node's
		age, want        time.Duration
		agreed, disputed bool
	}{
		"alone":               {skews: skews{h}, want: h, agreed: true},
		"slightly off":        {skews: skews{3 * s, 0, 0}, want: 3 * s, agreed: true},
		"ahead":               {skews: skews{h, 0, 0}, age: sampleFor, agreed: true},
		"behind":              {skews: skews{-h, -h, -s, 0, s}, agreed: true},
		"a peer is wrong":     {skews: skews{0, h, 0}, agreed: true},
		"a tie":               {skews: skews{h, h, 0, 0}, want: h, disputed: true},
		"a minority responds": {skews: skews{h, h, silent, silent, silent}, want: h},
		"old responses":       {skews: skews{0, 0, 0}, age: sampleFor + s},
	} {
		now, monotonic := time.Unix(1e9, 0), clock.NewVirtual(0, 0)
		var nodes []ids.NodeID
		var step time.Duration
		c := New(Config{Nodes: func() []ids.NodeID { return nodes }, Wall: func() time.Time { return now.Add(step) }, Monotonic: monotonic})
		for i, skew := range tc.skews {
			if nodes = append(nodes, ids.NodeID(i)); i > 0 && skew != silent {
				peer := New(Config{Wall: func() time.Time { return now.Add(skew) }})
				peer.HandlePing(0, nil, func(b []byte, _ error) { c.Observe(nodes[i], b, 0) })
			}
		}
		monotonic.Jump(tc.age)
		now, step = now.Add(tc.age), tc.skews[0] // the clock steps after the pings
		r := c.Read()
		if r.Time.Sub(now) != tc.want || r.Skew != step-tc.want || r.Disputed != tc.disputed || c.Agreed().IsZero() == tc.agreed {
			t.Errorf("%s: %+v at %v", name, r, now)
		}
	}
}
