package catalog

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Required returns the features that a change, or its preview, needs. A leader of an older release would accept a
// change that it does not understand, so every process of this release that passes the call on checks them.
func Required(c *pontoonpb.PlacementCall) (features []string) {
	need := func(feature string, needed bool) {
		if needed && !slices.Contains(features, feature) {
			features = append(features, feature)
		}
	}
	preview := c.GetPlan()
	settings := slices.Concat(preview.GetSupposeSettings(), preview.GetRules().GetSuppose())
	if set := c.GetPutSetting(); set != nil {
		settings = append(settings, set)
	}
	for _, set := range settings {
		q, isQuota, _ := quota.Parse(set.GetName(), set.GetValue())
		need(FeatureTenantQuotas, isQuota && (q.Reads > 0 || q.Connections > 0))
		need(FeatureLeaseOwners, isQuota && q.Leases > 0)
		need(FeatureRules, rule.IsChange(set.GetName()))
		need(FeatureStrictRules, rule.StatesFallback(set.GetName(), set.GetValue()))
		need(FeatureFences, strings.HasPrefix(set.GetName(), gate.FenceSetting) && len(set.GetValue()) > 0)
		need(FeatureFencingTokens, set.GetFencingToken() != 0)
	}
	need(FeatureManualPlacement, len(c.GetSetNodeState().GetLabels()) > 0 || len(preview.GetSuppose().GetLabels()) > 0)
	need(FeatureNamespaces, changesNamespace(c.GetAuth()))
	need(FeatureTenants, changesTenant(c.GetAuth()))
	need(FeatureRetiredNames, forgetsTenant(c.GetAuth()))
	return features
}

func changesNamespace(c *pontoonpb.AuthCommand) bool {
	return c.GetMethod() == "NamespaceSet" || c.GetMethod() == "NamespaceRemove"
}

func changesTenant(c *pontoonpb.AuthCommand) bool {
	return strings.HasPrefix(c.GetMethod(), "Tenant") || c.GetStart() != nil
}

func forgetsTenant(c *pontoonpb.AuthCommand) bool { return c.GetMethod() == "TenantForget" }

// Check returns the error of Unready unless all required features are among the available ones.
func Check(required, available []string) error {
	if missing := lacking(available, required); len(missing) > 0 {
		return Unready(missing[0])
	}
	return nil
}
