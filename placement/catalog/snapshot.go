package catalog

import (
	"maps"
	"slices"
)

// Snapshot returns a copy for planning, which any number of goroutines may read without a lock. Nobody may change it.
// It lacks holds, decisions, tenants' floors, users and roles. Unless settings or tenants have changed, its cost depends
// only on the numbers of nodes and jobs.
func (k *Catalog) Snapshot() *Catalog {
	s := &Catalog{
		sequencer: k.sequencer, floor: k.floor, settingsVersion: k.settingsVersion, firstOnDemand: k.firstOnDemand,
		nodes: maps.Clone(k.nodes), jobs: maps.Clone(k.jobs), ranges: k.Directory(), inForce: slices.Clone(k.inForce),
		rules: k.Rules(), rulesRead: true, isSnapshot: true,
	}
	last := k.snapshot
	if last != nil && last.settingsVersion == k.settingsVersion {
		s.settings = last.settings
	} else {
		s.settings = k.Settings()
	}
	if last != nil && last.auth.Version() == k.auth.Version() {
		s.auth = last.auth
	} else {
		s.auth = k.auth.WithoutUsers()
	}
	k.snapshot = s
	return s
}
