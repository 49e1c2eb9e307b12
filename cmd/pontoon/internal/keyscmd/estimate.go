package keyscmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// estimateEntries is how many children of one directory an estimate looks at. It keeps the time independent of the keys.
const estimateEntries = 2000

// estimateUsage descends only into the largest directories so far, because none is larger than its parent.
func (o *usageOptions) estimateUsage(ctx context.Context, c *cli.Conn) (*usageReport, error) {
	sums := &directorySums{limit: o.limit}
	var revision int64
	var warnings []string
	parents := []directory{{prefix: o.prefix}}
	for depth := 0; depth < max(o.depth, 1) && len(parents) > 0; depth++ {
		known := slices.Clone(sums.largest)
		for _, parent := range parents {
			level, err := o.estimateLevel(ctx, c, parent.prefix)
			if err != nil {
				return nil, err
			}
			if depth == 0 {
				revision, sums.total = level.Revision, directory{prefix: o.prefix, keys: level.Keys, bytes: level.Bytes}
			}
			for _, child := range level.Children {
				switch key := o.visible(child.Key); {
				case child.Directory && o.depth > 0:
					sums.largest = append(sums.largest, directory{prefix: key, keys: child.Keys, bytes: child.Bytes})
				case !child.Directory && depth == 0 && len(level.Next) == 0:
					sums.direct.add(int64(len(key)) + child.Bytes)
				}
			}
			if len(level.Next) > 0 && o.depth > 0 {
				warnings = append(warnings, fmt.Sprintf("%s has more than %d entries, so those from %s on count only in its total",
					keyText(parent.prefix), estimateEntries, keyText(o.visible(level.Next))))
			}
			sums.keepLargest()
		}
		parents = slices.DeleteFunc(slices.Clone(sums.largest), func(d directory) bool {
			return slices.ContainsFunc(known, func(k directory) bool { return bytes.Equal(k.prefix, d.prefix) })
		})
	}
	report := sums.report(revision)
	report.Estimated, report.Notes = true, warnings
	return report, nil
}

// estimateLevel joins the first pages of a directory.
func (o *usageOptions) estimateLevel(ctx context.Context, c *cli.Conn, prefix []byte) (*pontoonpb.KeysResponse, error) {
	req := &pontoonpb.KeysRequest{Prefix: o.full(prefix)}
	if len(prefix) == 0 {
		req.After = o.span().Start
	}
	var children []*pontoonpb.KeyChild
	for {
		req.Limit = uint32(estimateEntries - len(children))
		page, err := c.Keys(ctx, req)
		if err != nil {
			return nil, err
		}
		if !page.Estimated {
			return nil, errors.New("failed to estimate all ranges: a node is unreachable or not upgraded, or a range is moving; " +
				"retry, or omit --estimate")
		}
		children = append(children, page.Children...)
		if len(page.Next) == 0 || len(children) >= estimateEntries {
			page.Children = children
			return page, nil
		}
		req.After = page.Next
	}
}
