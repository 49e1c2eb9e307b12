package overview

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// stalledWatchers reports watchers that get no events because one of their ranges is unavailable. Events are delivered in
// revision order, so that range also holds back those of healthy ranges, and the client sees no error.
func (p *problems) stalledWatchers() {
	r := p.rates()
	if r.StalledWatchers == 0 {
		return
	}
	m := problem.WatchStalled.New(fmt.Sprintf("%s stalled for up to %s, waiting for an unavailable range",
		humanize.GroupedCount(int(r.StalledWatchers), "watcher"), humanize.Duration(time.Duration(r.StalledMs)*time.Millisecond)))
	m.SinceMs = r.StalledMs
	p.add(m)
}
