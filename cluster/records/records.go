// Package records serves the admin calls that change the cluster's settings: rebalancing settings and pauses, placement rules,
// quotas, the retention, and the schedules and requests of backups. Package setting has the table of what is stored.
//
// A call names only what it changes. Any node serves it, in one loop (Service.change):
//
//	read, linearizably ──► judge: merge, check, describe ──► commit, if what was read is unchanged
//	  ▲                                                        │ it has changed
//	  └────────────────────────────────────────────────────────┘
//
// A preview stops after the judgment, so it shows what the change would do, and fails where that would.
package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Placement is the part of *placement.Client that the service uses.
type Placement interface {
	SettingsUnder(prefixes ...string) func(context.Context) (map[string][]byte, error)
	PutSettingsIf(ctx context.Context, prefixes []string, read map[string][]byte, puts []*pontoonpb.SettingRecord) (checked bool, _ error)
	Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error)
	RequireFeatures(ctx context.Context, features ...string) error
}

// Service implements admin.Records. Its errors are gRPC statuses, ids' typed errors, or the context's.
type Service struct {
	Placement Placement
	// Store puts a setting without a condition.
	Store      func(ctx context.Context, name string, value []byte) error
	TenantList func(context.Context, *pontoonpb.TenantListRequest) (*pontoonpb.TenantListResponse, error)
	Leases     gate.Leases
	// CheckOwner returns an error unless this cluster can continue the backups in a location. See archive.Archive.CheckOwner.
	CheckOwner func(ctx context.Context, location string, settings map[string][]byte) error
	Now        func() time.Time
}

// scope has the prefixes of the settings that a kind of change depends on.
type scope struct {
	read      []string
	unchanged []string // the part of read that the commit is conditional on
}

// draft is one attempt at a change.
type draft struct {
	before, after map[string][]byte // the settings in the scope, without and with the puts
	puts          []*pontoonpb.SettingRecord
	effects       *pontoonpb.ChangeEffects
}

// put adds a put, unless the setting has that value. A change of leader may cut the puts short, so each must leave a safe state.
func (d *draft) put(name string, value []byte) error {
	if err := setting.Admit(name, value, d.after); err != nil || bytes.Equal(d.after[name], value) {
		return err
	}
	changes, err := rule.Expand(name, value)
	maps.Copy(d.after, changes)
	d.puts = append(d.puts, &pontoonpb.SettingRecord{Name: name, Value: value})
	return setting.Invalid(err)
}

func (d *draft) say(format string, args ...any) {
	d.effects.Lines = append(d.effects.Lines, fmt.Sprintf(format, args...))
}

func (d *draft) warn(format string, args ...any) {
	d.effects.Warnings = append(d.effects.Warnings, fmt.Sprintf(format, args...))
}

// isIn reports whether some settings have all that the draft changes.
func (d *draft) isIn(settings map[string][]byte) bool {
	for name, value := range d.after {
		if !bytes.Equal(d.before[name], value) && !bytes.Equal(settings[name], value) {
			return false
		}
	}
	return true
}

const uncheckedWarning = "the placement leader runs " + catalog.PreviousRelease +
	", which does not detect concurrent changes: if anybody else has just changed these settings, check both changes"

// change judges a change and commits it, until its condition holds or ctx ends. The effects are those of the last call of judge.
func (s *Service) change(ctx context.Context, in scope, preview bool, judge func(*draft) error) (*pontoonpb.ChangeEffects, error) {
	read := s.Placement.SettingsUnder(in.read...)
	for {
		stored, err := read(ctx)
		if err != nil {
			return nil, err
		}
		d := &draft{before: stored, after: maps.Clone(stored), effects: &pontoonpb.ChangeEffects{}}
		if err := judge(d); err != nil {
			return nil, err
		}
		d.effects.Changed = len(d.puts) > 0
		if preview || !d.effects.Changed {
			return d.effects, nil
		}
		checked, err := s.Placement.PutSettingsIf(ctx, in.unchanged, stored, d.puts)
		if errors.Is(err, placement.ErrSettingsChanged) {
			continue
		}
		if _, unknown := errors.AsType[*ids.AmbiguousError](err); unknown {
			// Committing again could undo a change that has followed this one, even if the settings are as they were read.
			if now, failed := read(ctx); failed == nil && d.isIn(now) {
				return d.effects, nil
			}
		}
		if !checked {
			d.warn(uncheckedWarning)
		}
		return d.effects, err
	}
}

// SettingPut replaces a whole value. It refuses what the typed calls refuse.
func (s *Service) SettingPut(ctx context.Context, by setting.Caller, r *pontoonpb.SettingRecord) error {
	in, judge := placementScope, func(*draft) error { return nil }
	switch record := setting.RecordOf(r.Name); {
	case r.Name == gate.ReleaseSetting:
		release, err := gate.ParseRelease(r.Value)
		if err != nil {
			return setting.Invalid(err)
		}
		return s.release(ctx, release)
	case record.Change == setting.Nobody && len(r.Value) > 0:
		return invalid("invalid setting %q: the cluster records %s there; choose another name", r.Name, record.Holds)
	case r.Name == setting.Balance, r.Name == setting.Replication, rule.IsChange(r.Name):
		judge = func(d *draft) error { return s.judgePlacement(ctx, d, by, r.Force, false) }
	case quota.IsSetting(r.Name):
		in = scope{read: []string{r.Name}, unchanged: []string{r.Name}}
	case strings.HasPrefix(r.Name, backupSettings):
		in = scheduleScope
		judge = func(d *draft) error { return s.judgeBackupSetting(ctx, d, r.Name, r.Value) }
	default:
		return s.Store(ctx, r.Name, r.Value)
	}
	_, err := s.change(ctx, in, false, func(d *draft) error {
		if err := d.put(r.Name, r.Value); err != nil {
			return err
		}
		return judge(d)
	})
	return err
}

// AdoptionRelease implements the admin call.
func (s *Service) AdoptionRelease(ctx context.Context, _ setting.Caller, r *pontoonpb.AdoptionReleaseRequest) (*pontoonpb.Recorded, error) {
	release := gate.Release{Revoke: r.Revoke}
	for _, l := range r.Leases {
		release.Leases = append(release.Leases, gate.Hold{ID: l.Id, HeldTTL: l.HeldTtl, TTL: l.Ttl})
	}
	if !release.Valid() {
		return nil, invalid("invalid release: expected at most %d leases, with held TTLs of at least %d", gate.ReleaseMax, int64(gate.HeldTTLMin))
	}
	return &pontoonpb.Recorded{}, s.release(ctx, release)
}

func (s *Service) release(ctx context.Context, r gate.Release) error {
	err := r.Execute(ctx, s.Leases)
	if ambiguous, ok := errors.AsType[*ids.AmbiguousError](err); ok {
		return &ids.UnavailableError{Reason: ambiguous.Reason} // a release can be repeated
	}
	return err
}

func invalid(format string, args ...any) error { return refuse(codes.InvalidArgument, format, args...) }

func refuse(code codes.Code, format string, args ...any) error {
	return status.Error(code, "pontoon: "+fmt.Sprintf(format, args...))
}
