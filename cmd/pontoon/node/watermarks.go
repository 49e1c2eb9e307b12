package node

import (
	"context"
	"fmt"
)

// watermarksName is the key of a node-local value with what clients had seen of each range at the last clean stop.
const watermarksName = "watermarks"

// restoreWatermarks keeps serializable reads from going back behind what the node reported before it restarted.
func (f *frontend) restoreWatermarks(ctx context.Context) error {
	if f.n.boot != nil {
		return nil // this is the node's first process
	}
	saved, _, err := f.n.data.GetNodeValue(watermarksName)
	if err != nil {
		return err
	}
	return f.client.RestoreWatermarks(ctx, saved)
}

func (f *frontend) saveWatermarks() error {
	if f.n.data.Err() != nil {
		return nil // the failure of the engine has been reported
	}
	if err := f.n.data.SetNodeValue(watermarksName, f.client.SaveWatermarks()); err != nil {
		return fmt.Errorf("failed to save the read watermarks: %w", err)
	}
	return nil
}
