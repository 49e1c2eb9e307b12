package snapshot

import "testing"

func TestProgress(t *testing.T) {
	var p progress
	p.begin(1, 7, 2, 10<<20)
	p.begin(2, 3, 2, 0)
	p.add(1, 5<<20)
	p.add(2, 1000)
	p.add(9, 1) // it has ended
	all := p.list()
	if len(all) != 2 || all[0].Range != 3 || all[0].Total != 0 || all[1].Done != 5<<20 ||
		all[1].Total != 10<<20 {
		t.Fatalf("%+v", all)
	}
	p.add(1, 15<<20)
	if all = p.list(); all[1].Total != all[1].Done {
		t.Errorf("more than everything: %+v", all[1])
	}
	p.end(1, 10<<20, true)
	p.end(2, 0, false)
	if len(p.list()) != 0 {
		t.Error("finished transfers are still listed")
	}
	p.begin(3, 7, 2, 10<<20)
	if got := p.list()[0].Total; got != 20<<20 {
		t.Errorf("the next one is estimated at %d bytes, although the last was twice its estimate", got)
	}
}
