package catalog

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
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
		need(FeatureStrictRules, rule.StatesFallback(set.GetName(), set.GetValue()))
		need(FeatureRetention, set.GetName() == setting.Retention && len(set.GetValue()) > 0)
	}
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
