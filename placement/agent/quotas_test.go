package agent

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestChangedUseIsReported: an idle range is reported only if its usage differs.
func TestChangedUseIsReported(t *testing.T) {
	for _, use := range []*pontoonpb.QuotaUse{{Quota: "q"}, {Bytes: 1}, {Keys: 1}, {Leases: 1}, {TenantStart: 1}} {
		if sameUse(use, &pontoonpb.QuotaUse{}) || !sameUse(use, use) {
			t.Errorf("the comparison is wrong for %v", use)
		}
	}
}
