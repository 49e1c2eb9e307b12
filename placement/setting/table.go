// Package setting describes the cluster settings. Records is the table of all that the catalog stores under a name: their
// types, who may read and change them, and whether they are backed up. Fields is the table of the rebalancing settings,
// which share one record. The server, the planner, the command line, the simulator and the reference all read these tables.
//
// A value is checked before it is proposed or restored, but never when a replica applies it: replicas of other releases
// would decide differently. So a stored value can be invalid. Readers ignore it, and status reports it (Ignored).
package setting

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
)

// The names of records. A package that cannot import this one repeats those that it uses.
const (
	Balance           = "balance"
	Replication       = "replication"
	Leaders           = "leaders"
	Shares            = "shares"
	Staging           = "staging"
	Links             = "links"
	KubernetesMembers = "kubernetes-members"
	Retention         = "history-retention"

	SchedulePrefix = "backup/schedule/"
	// StoppedSchedulePrefix differs from SchedulePrefix, so that earlier releases do not run the schedule.
	StoppedSchedulePrefix = "backup/stopped/"
	BackupRequestPrefix   = "backup/request/"
	LastSnapshot          = "backup/snapshot"
)

// Published is the value of KubernetesMembers.
const Published = "published"

// FollowMembers is the value of Replication with which the replication factor follows the number of members.
const FollowMembers = "members"

// Role is the least role that may do something through the admin API.
type Role uint8

// Each role may do what those before it may.
const (
	Viewer Role = iota + 1
	Operator
	Root
	Nobody
)

// Caller is the client that asks for a change.
type Caller struct {
	User string
	Root bool // also while auth is off
}

// Backup says which copies of a cluster have a record.
type Backup uint8

const (
	// NotSaved is for the cluster's state about its nodes and ranges, which means nothing to another one.
	NotSaved Backup = iota
	// InForcedCopy is kept only by --force-new-cluster, which continues the cluster's history. So are the next two.
	InForcedCopy
	// InBackups leaves the record out of snapshot files. A restore names those that it does not apply.
	InBackups
	// InAllCopies includes snapshot files. It is for what describes the data and its tenants, and so applies in any cluster.
	InAllCopies
)

// Record describes the stored settings of one name, or of one prefix.
type Record struct {
	Name         string // a prefix, if it ends with a slash
	Holds        string
	Read, Change Role
	Backup       Backup
	// check returns why readers ignore a value. nil: they take any.
	check func(name string, value []byte) error
	// checkNew is the additional check of a value that is about to be stored. It may be nil.
	checkNew func(name string, value []byte) error
}

// Records describes all settings that Pontoon reads. The first entry that matches a name applies.
var Records = []*Record{
	{Balance, "the rebalancing settings that differ from their defaults, and the paused schedulers",
		Viewer, Operator, InBackups, checkBalance, nil},
	{Replication, "`members` if the replication factor follows the members", Viewer, Operator, NotSaved, checkReplication, nil},
	{Leaders, "the placement leader's choice under `leaderPolicy=auto`", Viewer, Operator, NotSaved, checkLeaders, nil},
	{Paused, "who has paused each scheduler, and when", Viewer, Operator, InForcedCopy, nil, decodesAs[map[string]PausedBy]},
	{rule.SettingPrefix, "the placement rule of a prefix", Operator, Operator, InAllCopies, checkRule, decodesAs[rule.Rule]},
	{rule.BatchSetting, "nothing: a put changes several rules atomically", Operator, Operator, NotSaved, nil, checkBatch},

	// These can destroy history, block writers, or send data away.
	{Retention, "how much history automatic compaction keeps", Viewer, Root, InAllCopies, checkRetention, decodesAs[RetentionPolicy]},
	{"quota/prefix/", "the limits of a prefix", Operator, Root, InAllCopies, checkQuota, decodesAs[quota.Limits]},
	{"quota/user/", "the limits of a user", Operator, Root, InAllCopies, checkQuota, decodesAs[quota.Limits]},
	{SchedulePrefix, "the backup schedule of a location; a restore stops it", Root, Root, InAllCopies, checkSchedule, nil},
	{StoppedSchedulePrefix, "a schedule that a restore has stopped", Root, Root, InAllCopies, nil, nil},
	{"backup/secret", "the secret that seals manifests", Nobody, Root, InForcedCopy, nil, nil},
	{LastSnapshot, "when a snapshot of the whole cluster was last sent", Root, Root, InForcedCopy, nil, nil},
	{"backup/", "the requests, progress and chains of backups", Root, Root, InForcedCopy, nil, nil},
	{gate.SettingPrefix, "the closed prefixes and the minimum revision of adoptions", Root, Root, InBackups, gate.CheckSetting, nil},

	{"corrupt/", "the alarm of a range whose replicas differ", Root, Root, NotSaved, nil, nil},
	{Shares, "the nodes that get fewer replicas than their disks imply", Root, Root, NotSaved, nil, nil},
	{Staging, "the space that nodes have for snapshots", Root, Root, NotSaved, nil, nil},
	{KubernetesMembers, "whether the list of members may have been published to Kubernetes", Root, Root, NotSaved, nil, nil},
	{Links, "its linked keys", Nobody, Nobody, NotSaved, nil, nil},
	{"events", "its events", Nobody, Nobody, NotSaved, nil, nil},
	{"events/recoveries", "its events of recoveries", Nobody, Nobody, NotSaved, nil, nil},
}

// Custom describes the settings of all other names. They may hold anything.
var Custom = &Record{Read: Root, Change: Root, Backup: InBackups}

// RecordOf returns the entry of Records for a setting, or Custom.
func RecordOf(name string) *Record {
	for _, r := range Records {
		isPrefix := strings.HasSuffix(r.Name, "/")
		if name == r.Name || isPrefix && strings.HasPrefix(name, r.Name) {
			return r
		}
	}
	return Custom
}

// Saved returns the settings that backups have.
func Saved(all map[string][]byte) map[string][]byte {
	saved := map[string][]byte{}
	for name, value := range all {
		if len(value) > 0 && RecordOf(name).Backup >= InBackups {
			saved[name] = value
		}
	}
	return saved
}

// Portable returns the settings that snapshot files have. Backup schedules become stopped ones, because their locations
// belong to this cluster.
func Portable(all map[string][]byte) map[string][]byte {
	portable := map[string][]byte{}
	for _, name := range slices.Sorted(maps.Keys(all)) { // a schedule precedes the stopped one that it replaces
		value, r := all[name], RecordOf(name)
		invalidQuota := quota.IsSetting(name) && !isQuota(name, value)
		if len(value) == 0 || r.Backup != InAllCopies || invalidQuota {
			continue
		}
		if location, ok := strings.CutPrefix(name, SchedulePrefix); ok {
			name = StoppedSchedulePrefix + location
		}
		if portable[name] == nil {
			portable[name] = value
		}
	}
	return portable
}

// Digest identifies the settings whose names have one of the prefixes. A removed setting counts as absent.
func Digest(all map[string][]byte, prefixes []string) []byte {
	var names []string
	for name, value := range all {
		selected := slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
		if selected && len(value) > 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	hash := sha256.New()
	for _, name := range names {
		fmt.Fprintf(hash, "%q=%q", name, all[name])
	}
	return hash.Sum(nil)
}
