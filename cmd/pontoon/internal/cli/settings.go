package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Purpose says why a command reads the cluster's settings.
type Purpose int

const (
	// ToChange needs a quorum, because writing back an edit of stale settings would undo other changes.
	ToChange Purpose = iota
	// ToShow also works during an outage.
	ToShow
)

// Request returns the request that reads the settings for this purpose.
func (p Purpose) Request() *pontoonpb.SettingsRequest {
	return &pontoonpb.SettingsRequest{Linearizable: p == ToChange}
}

// SettingValues returns the cluster's settings by name. Without the root role, those are only the ones about placement and quotas.
func (a *Conn) SettingValues(ctx context.Context, why Purpose) (map[string][]byte, error) {
	resp, err := a.Settings(ctx, why.Request())
	return valuesOf(resp), err
}

// AllSettingValues is SettingValues for a caller that must not mistake a hidden setting for an absent one.
func (a *Conn) AllSettingValues(ctx context.Context, why Purpose) (map[string][]byte, error) {
	resp, err := a.Settings(ctx, why.Request())
	if resp.GetPartial() {
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return valuesOf(resp), err
}

func valuesOf(resp *pontoonpb.SettingsResponse) map[string][]byte {
	values := map[string][]byte{}
	for _, s := range resp.GetSettings() {
		values[s.Name] = s.Value
	}
	return values
}

// FixedSizeRemedy is the line that follows a FixedSizeWarning.
const FixedSizeRemedy = "  pontoon balance settings splitBytes= mergeBytes= --yes"

// FixedSizeWarning returns a warning if valid rebalancing settings turn off the automatic size of ranges, or else "".
func FixedSizeWarning(balance map[string]json.RawMessage) string {
	size := func(f *setting.Field) (bytes float64) {
		_ = json.Unmarshal(balance[f.Name], &bytes) // fails only if the setting is absent
		return bytes
	}
	split := size(setting.SplitBytes)
	if split == 0 && size(setting.MergeBytes) == 0 {
		return ""
	}
	limit := setting.SplitBytes.Format(cmp.Or(split, setting.SplitBytes.Default))
	return fmt.Sprintf("Warning: while splitBytes or mergeBytes is set, ranges are split at a fixed size of %s. "+
		"To return to automatic sizes, run:", limit)
}
