package tenants

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TenantForget implements pontoonpb.TenantsServer.
func (s *Service) TenantForget(ctx context.Context, r *pontoonpb.TenantForgetRequest) (*pontoonpb.TenantForgetResponse, error) {
	if err := s.ask(ctx, s.deps.Placement.Retires); err != nil {
		return nil, err
	}
	c, err := s.deps.Users(ctx)
	if err != nil {
		return nil, err
	}
	if t := tenancy.Find(c.Tenants(), r.Tenant); t != nil {
		return nil, tenancy.StillExists(t)
	}
	resp := &pontoonpb.TenantForgetResponse{}
	forget := &pontoonpb.TenantForgetCommand{Label: r.Tenant}
	if name := c.RetiredName(r.Tenant); name != nil {
		resp.Name = r.Tenant
		forget.Retired = append(forget.Retired, name)
	}
	if prefix := retiredPrefixOf(c, r.Tenant); prefix != nil {
		resp.Prefix = prefix.Prefix
		forget.Retired = append(forget.Retired, prefix)
	}
	stored, err := s.settings(ctx)
	if err != nil {
		return nil, err
	}
	settings := leftovers(c, resp, stored)
	resp.Settings = slices.Sorted(maps.Keys(settings))
	if r.Preview || len(forget.Retired) == 0 {
		return resp, nil
	}
	_, err = s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "TenantForget", Settings: settings}, forget)
	return resp, err
}

// retiredPrefixOf returns the retired prefix of the tenant that had a name, or that has a prefix or its tenancy.Label, or nil.
func retiredPrefixOf(c *auth.Copy, text string) *pontoonpb.AuthRetired {
	prefixOfName := c.RetiredName(text).GetPrefix()
	if r := c.RetiredPrefix(prefixOfName); r != nil && r.TenantName == text {
		return r
	}
	if r := c.RetiredPrefix([]byte(text)); r != nil {
		return r
	}
	if unquoted, err := strconv.Unquote(text); err == nil {
		return c.RetiredPrefix([]byte(unquoted))
	}
	return nil
}

// leftovers returns the settings that the next owner of a freed name or prefix would inherit, with empty values.
func leftovers(c *auth.Copy, freed *pontoonpb.TenantForgetResponse, stored map[string][]byte) map[string][]byte {
	out := map[string][]byte{}
	for name, value := range stored {
		prefix, isRule := strings.CutPrefix(name, rule.SettingPrefix)
		if !isRule || len(value) == 0 {
			continue
		}
		withinFreed := len(freed.Prefix) > 0 && bytes.HasPrefix([]byte(prefix), freed.Prefix)
		if withinFreed && c.TenantOfKey([]byte(prefix)) == nil {
			out[name] = nil
		}
	}
	userQuota := (&quota.Quota{User: freed.Name}).Setting()
	nameUnused := freed.Name != "" && c.User(freed.Name) == nil
	if nameUnused && len(stored[userQuota]) > 0 {
		out[userQuota] = nil
	}
	return out
}
