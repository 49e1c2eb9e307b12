package cli

import (
	"context"
	"errors"
	"testing"
)

// The fake's only member has been added, but has no name until it starts.
func TestEmptyNameSelectsNoNode(t *testing.T) {
	_, err := runChange(t, func(ctx context.Context, c *Conn) error {
		if id, err := c.NodeNamed(ctx, "7"); id != 7 || err != nil {
			t.Errorf("by its ID, the member is %d, %v", id, err)
		}
		_, err := c.NodeNamed(ctx, "")
		return err
	}, "--endpoints", serveNode(t, &fakeNode{cluster: 1}))
	if _, isUsage := errors.AsType[*UsageError](err); !isUsage {
		t.Errorf("got %v, want a usage error", err)
	}
}
