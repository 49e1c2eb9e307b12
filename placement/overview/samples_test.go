package overview

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestRateHistory(t *testing.T) {
	s, h := parseState(t, "n1\nn2\nn3\nrange 3 a b n1* n2 n3"), &History{}
	const seconds = 3600
	for i := range seconds {
		s.Nodes[0].Report = &pontoonpb.NodeReport{Rates: &pontoonpb.Rates{Writes: float64(i)}}
		h.Update(s, time.Unix(int64(i), 0))
		s.Cluster.Now += time.Second
	}
	got := Make(s, h).History
	if len(got) != int(samplesFor/sampleEvery) {
		t.Fatalf("%d samples after an hour", len(got))
	}
	for i, sample := range got {
		age := samplesFor - time.Duration(i)*sampleEvery
		if sample.AgeMs != age.Milliseconds() || sample.Rates.Writes != seconds-age.Seconds() {
			t.Fatalf("sample %d is %v, want the rates of %v ago", i, sample, age)
		}
	}
}

func TestNodesHaveTheirFaults(t *testing.T) {
	o := Make(parseState(t, "n1\nn2 slow\nn3\nn4 silent=41s\nrange 3 a b n1* n2 n3\nbroken n1 n2 n3\nbroken n1 n4"), nil)
	if links := o.Nodes[0].BrokenLinks; len(links) != 1 || links[0].Node != 2 || links[0].Via != 3 {
		t.Errorf("n1 has the broken links %v, want only the one to n2, relayed by n3", links)
	}
	if o.Nodes[0].Slow != "" || o.Nodes[1].Slow == "" || o.ReplicationFactor != 3 {
		t.Errorf("slow: n1 %q, n2 %q; replication factor %d", o.Nodes[0].Slow, o.Nodes[1].Slow, o.ReplicationFactor)
	}
}
