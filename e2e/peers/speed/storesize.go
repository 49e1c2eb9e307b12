package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The figures that end every table.
const dataFigure, rangesFigure = "data in Pontoon at the end", "ranges at the end"

// storeSize is the size of the user keyspace of a Pontoon cluster.
type storeSize struct {
	megabytes float64 // of one replica, with history
	ranges    float64
}

// size asks the first node that responds.
func (c *cluster) size() (size storeSize, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for _, cl := range c.clients {
		var resp *pontoonpb.RangeListResponse
		resp, err = pontoonpb.NewAdminClient(cl.ActiveConnection()).RangeList(ctx, &pontoonpb.RangeListRequest{UserOnly: true})
		if err != nil {
			continue
		}
		for _, r := range resp.Ranges {
			size.megabytes += float64(r.SizeBytes) / 1e6
			size.ranges++
		}
		return size, nil
	}
	return size, fmt.Errorf("failed to list the ranges: %w", cmp.Or(err, errors.New("no node has started")))
}

// recordSize keeps the size of a cluster whose measurements have ended.
func (o *options) recordSize(c *cluster) {
	size, err := c.size()
	name := fmt.Sprintf("%s, %d nodes", filepath.Base(c.dir), len(c.Nodes))
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		return
	}
	fmt.Fprintf(os.Stderr, "%s: ended with %s MB in %.0f ranges\n", name, number(size.megabytes), size.ranges)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.sizes = append(o.sizes, size)
}

// sizeFigures describes the Pontoon clusters of a run.
func (o *options) sizeFigures() []*figure {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.sizes) == 0 {
		return nil
	}
	figures := []*figure{{Name: dataFigure, Unit: "MB"}, {Name: rangesFigure}}
	for _, size := range o.sizes {
		figures[0].A, figures[1].A = append(figures[0].A, size.megabytes), append(figures[1].A, size.ranges)
	}
	for _, f := range figures {
		if least, most := slices.Min(f.A), slices.Max(f.A); least < most {
			f.Note = fmt.Sprintf("%s to %s in %d clusters", number(least), number(most), len(f.A))
		}
	}
	return figures
}
