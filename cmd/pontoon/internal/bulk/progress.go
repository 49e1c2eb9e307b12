package bulk

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Counter shows the progress of a phase whose total is unknown. It is silent for a few keys.
type Counter struct {
	verb string
	bar  cli.Progress
}

// NewCounter returns a counter that prints a verb such as "read", and a number of keys.
func NewCounter(out io.Writer, verb string) *Counter {
	return &Counter{verb: verb, bar: cli.NewProgress(out)}
}

// Tell reports the number of keys so far. It is cheap enough to be called for each key.
func (c *Counter) Tell(keys int64) {
	const every = 50_000
	if keys%every == 0 {
		c.bar.Tell(cli.Stage{Open: true, Text: fmt.Sprintf("%s %d keys", c.verb, keys)})
	}
}

// End ends the line on a terminal.
func (c *Counter) End() { c.bar.End() }

// ApplyWithProgress is Apply with a progress bar.
func (c *Changes) ApplyWithProgress(ctx context.Context, kv pb.KVClient, ranges []Range, rate int, out io.Writer) (Applied, error) {
	bar := cli.NewProgress(out)
	defer bar.End()
	total := c.Total()
	var shown time.Time
	return c.Apply(ctx, kv, ranges, rate, func(a Applied) {
		const redrawInterval = 50 * time.Millisecond
		keys := a.Settled()
		if keys < total && time.Since(shown) < redrawInterval {
			return
		}
		shown = time.Now()
		text := fmt.Sprintf("%d of %d keys", keys, total)
		bar.Tell(cli.Stage{Share: float64(keys) / float64(total), Text: text, Done: keys == total})
	})
}
