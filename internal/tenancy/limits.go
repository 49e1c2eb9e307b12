package tenancy

import (
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Quotas returns the quota of a tenant's prefix followed by those of its users, without their limits.
func Quotas(prefix []byte, users []string) []quota.Quota {
	quotas := []quota.Quota{{Prefix: string(prefix)}}
	for _, user := range users {
		quotas = append(quotas, quota.Quota{User: user})
	}
	return quotas
}

// Limits returns a tenant's limits, from the quota of its prefix followed by those of its users. Connections and leases
// are the sum over the users, or unlimited if any user has no such limit.
func Limits(quotas []quota.Quota) quota.Limits {
	sum := func(limit func(quota.Limits) int64) (sum int64) {
		for _, q := range quotas[1:] {
			if limit(q.Limits) == 0 {
				return 0
			}
			sum += limit(q.Limits)
		}
		return sum
	}
	l := quotas[0].Limits
	l.Connections = sum(func(l quota.Limits) int64 { return l.Connections })
	l.Leases = sum(func(l quota.Limits) int64 { return l.Leases })
	return l
}

// LimitsFromProto decodes limits. nil means no limits.
func LimitsFromProto(l *pontoonpb.TenantLimits) quota.Limits {
	return quota.Limits{
		Bytes: l.GetBytes(), Keys: l.GetKeys(), Writes: l.GetWrites(), Reads: l.GetReads(), Watchers: l.GetWatchers(),
		Connections: l.GetConnections(), Leases: l.GetLeases(),
	}
}

// LimitsToProto encodes limits.
func LimitsToProto(l quota.Limits) *pontoonpb.TenantLimits {
	return &pontoonpb.TenantLimits{
		Bytes: l.Bytes, Keys: l.Keys, Writes: l.Writes, Reads: l.Reads, Watchers: l.Watchers, Connections: l.Connections, Leases: l.Leases,
	}
}
