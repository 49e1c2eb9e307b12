package snapshot

import "testing"

func TestProgress(t *testing.T) {
	var p progress
	var known, unknown Flight
	p.begin(&known, 7, 2, 10<<20)
	p.begin(&unknown, 3, 2, 0)
	known.sent(5 << 20)
	unknown.sent(1000)
	all := p.list()
	if len(all) != 2 || all[0].Range != 3 || all[0].Total != 0 || all[1].Done != 5<<20 || all[1].Total != 10<<20 {
		t.Fatalf("%+v", all)
	}
	known.sent(15 << 20)
	if all = p.list(); all[1].Total != all[1].Done {
		t.Errorf("more than everything: %+v", all[1])
	}
	known.FollowLog(1<<20, 3<<20)
	if all = p.list(); all[1].Done != 21<<20 || all[1].Total != 24<<20 {
		t.Errorf("with the log: %+v", all[1])
	}
	known.Close()
	unknown.Close()
	if len(p.list()) != 0 {
		t.Error("finished transfers are still listed")
	}
}
