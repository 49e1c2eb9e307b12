package records

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

var scheduleScope = scope{read: []string{backupSettings}, unchanged: []string{setting.SchedulePrefix, setting.StoppedSchedulePrefix}}

// BackupSchedule implements the admin call.
func (s *Service) BackupSchedule(
	ctx context.Context, _ setting.Caller, r *pontoonpb.BackupScheduleRequest,
) (resp *pontoonpb.BackupScheduleResponse, err error) {
	byName := r.Remove && r.Name != ""
	location, err := checkTarget(r.Location, r.Recipients, r.Plaintext)
	if byName && r.Location != "" {
		return nil, invalid("invalid removal: expected a location or a name, not both")
	}
	if !byName && err != nil {
		return nil, setting.Invalid(err)
	}
	effects, err := s.change(ctx, scheduleScope, r.Preview, func(d *draft) error {
		resp = &pontoonpb.BackupScheduleResponse{}
		c := &scheduleChange{draft: d, req: r, resp: resp, all: job.Targets(d.before), stopped: job.Stopped(d.before)}
		switch {
		case byName:
			return c.removeByName()
		case r.Remove:
			return c.removeAt(location)
		}
		return s.setSchedule(ctx, c, location)
	})
	if err != nil {
		return nil, err
	}
	resp.Effects = effects
	return resp, nil
}

// scheduleChange is one attempt at a BackupSchedule.
type scheduleChange struct {
	*draft
	req          *pontoonpb.BackupScheduleRequest
	resp         *pontoonpb.BackupScheduleResponse
	all, stopped []*job.Target
}

func (s *Service) setSchedule(ctx context.Context, c *scheduleChange, location string) error {
	aliases := job.Aliases(c.all, location)
	isNew := len(job.Scheduled(aliases)) == 0
	schedule, err := c.edited(aliases)
	if err != nil {
		return setting.Invalid(err)
	}
	schedule.Since = s.Now().UTC()
	location = spelling(location, aliases)
	if err := s.vetSchedule(ctx, c.draft, location, schedule); err != nil {
		return err
	}
	put := job.ScheduleSetting(location, schedule)
	if err := c.put(put.Name, put.Value); err != nil {
		return err
	}
	c.resp.Location = location
	c.say("Backups to %s: %s.", location, schedule.Summary())

	// It replaces the stopped schedules with its location or name or, if it is new, the only one.
	replaced := slices.DeleteFunc(slices.Clone(c.stopped), func(t *job.Target) bool {
		sameName := schedule.Name != "" && t.Schedule.Name == schedule.Name
		isOnly := isNew && len(c.stopped) == 1
		return !sameName && !isOnly && store.Identity(t.Location) != store.Identity(location)
	})
	return cmp.Or(c.removeAliases(aliases, location), c.removeStopped(replaced), c.removeNamed(location))
}

// edited returns a location's schedule with the request applied.
func (c *scheduleChange) edited(aliases []*job.Target) (*job.Schedule, error) {
	r, s := c.req, job.DefaultSchedule
	if len(aliases) > 0 && aliases[0].Schedule != nil {
		s = *aliases[0].Schedule
	}
	if len(r.Recipients) > 0 || r.Plaintext {
		s.Recipients, s.Plaintext = r.Recipients, r.Plaintext
	}
	s.Name = cmp.Or(r.Name, s.Name)
	for field, ms := range map[*time.Duration]*int64{&s.Every: r.EveryMs, &s.Full: r.FullMs, &s.Keep: r.KeepMs, &s.HoldMax: r.HoldMaxMs} {
		if ms == nil {
			continue
		}
		*field = time.Duration(*ms) * time.Millisecond
		if field.Milliseconds() != *ms {
			return nil, fmt.Errorf("invalid duration of %d ms: expected at most 292 years", *ms)
		}
	}
	return &s, s.Check()
}

// checkStaysEncrypted keeps a new schedule from writing unencrypted backups by omission: after encrypted ones to its location,
// by the original of a restored cluster, or by the schedule whose name it takes.
func checkStaysEncrypted(s *job.Schedule, aliases, stopped, scheduled []*job.Target) error {
	if len(s.Recipients) > 0 || s.Plaintext || len(job.Scheduled(aliases)) > 0 {
		return nil
	}
	if len(aliases) > 0 && aliases[0].Status.Last.Encrypted {
		return errors.New("the last backup to this location is encrypted: pass --recipient, or --no-encryption to turn encryption off")
	}
	moved := slices.DeleteFunc(scheduled, func(t *job.Target) bool { return s.Name == "" || t.Schedule.Name != s.Name })
	for _, t := range slices.Concat(stopped, moved) {
		if recipients := t.Schedule.Recipients; len(recipients) > 0 {
			return fmt.Errorf("the previous schedule, for %s, is encrypted: pass --recipient %s, "+
				"or --no-encryption to turn encryption off", t.Location, strings.Join(recipients, " --recipient "))
		}
	}
	return nil
}

// ownerTimeout limits the check of a location, so that the call has time left to commit.
const ownerTimeout = 3 * time.Second

// vetSchedule rejects a schedule that would end encryption by omission, or whose location belongs to another cluster. It warns
// if it cannot tell the owner.
func (s *Service) vetSchedule(ctx context.Context, d *draft, location string, schedule *job.Schedule) error {
	all := job.Targets(d.before)
	aliases := job.Aliases(all, location)
	if err := checkStaysEncrypted(schedule, aliases, job.Stopped(d.before), job.Scheduled(all)); err != nil {
		return setting.Invalid(err)
	}
	if len(aliases) > 0 {
		t := aliases[0]
		d.effects.Warnings = append(d.effects.Warnings, s.lossWarnings(t)...)
		if t.Schedule != nil && t.Status.Error == "" && !t.Status.Last.Time.IsZero() {
			return nil // the nodes check it with each backup
		}
	}
	ctx, cancel := context.WithTimeout(ctx, ownerTimeout)
	defer cancel()
	err := s.CheckOwner(ctx, location, d.before)
	if _, notOurs := errors.AsType[*archive.NotOursError](err); notOurs {
		return refuse(codes.FailedPrecondition, "failed to schedule backups to %s: %v", location, err)
	}
	if err != nil {
		d.warn("failed to verify that the cluster can use %s: %s. Run pontoon backup schedule to see whether the first backup succeeds",
			location, strings.ToValidUTF8(err.Error(), "?"))
	}
	return nil
}

// removeAt removes the schedule of a location or, if it has none, its stopped one.
func (c *scheduleChange) removeAt(location string) error {
	aliases := job.Aliases(c.all, location)
	if len(job.Scheduled(aliases)) > 0 {
		c.resp.Removed = append(c.resp.Removed, location)
		c.sayRemoved("schedule for "+location, " Existing backups are kept.")
		return c.removeAliases(aliases, "")
	}
	if stopped := job.Aliases(c.stopped, location); len(stopped) > 0 {
		return c.removeStopped(stopped)
	}
	var others []string
	for _, t := range job.Scheduled(c.all) {
		others = append(others, t.Location)
	}
	if len(others) == 0 {
		return refuse(codes.NotFound, "no schedule for %s, or for any other location", location)
	}
	return refuse(codes.NotFound, "no schedule for %s; schedules exist for %s", location, strings.Join(others, ", "))
}

// removeAliases removes the schedules of all spellings of a location except one.
func (c *scheduleChange) removeAliases(aliases []*job.Target, except string) error {
	// The schedule in effect goes last, so that no unencrypted one takes its place meanwhile.
	for _, t := range slices.Backward(aliases) {
		if t.Schedule == nil || t.Location == except {
			continue
		}
		if err := c.put(setting.SchedulePrefix+t.Location, nil); err != nil {
			return err
		}
	}
	return nil
}

// removeByName succeeds if no schedule has the name, so that a deployment tool can repeat it. It spares stopped schedules,
// because the Helm chart asks for it while it has no location, and that must not end the reminder that backups have stopped.
func (c *scheduleChange) removeByName() error {
	if err := c.removeNamed(""); err != nil || len(c.puts) > 0 {
		return err
	}
	name := c.req.Name
	if i := slices.IndexFunc(c.stopped, func(t *job.Target) bool { return t.Schedule.Name == name }); i >= 0 {
		c.say("The schedule named %s is stopped. To remove it, run pontoon backup schedule %s --off.", name, c.stopped[i].Location)
	} else {
		c.say("No schedule is named %s.", name)
	}
	return nil
}

// removeNamed removes the schedules that have the name of the request, if it has one, except that of one location.
func (c *scheduleChange) removeNamed(except string) error {
	for _, t := range job.Scheduled(c.all) {
		isExcepted := except != "" && store.Identity(t.Location) == store.Identity(except)
		if c.req.Name == "" || t.Schedule.Name != c.req.Name || isExcepted {
			continue
		}
		if err := c.removeAt(t.Location); err != nil {
			return err
		}
	}
	return nil
}

func (c *scheduleChange) removeStopped(stopped []*job.Target) error {
	for _, t := range stopped {
		if err := c.put(setting.StoppedSchedulePrefix+t.Location, nil); err != nil {
			return err
		}
		c.resp.Removed = append(c.resp.Removed, t.Location)
		c.sayRemoved(fmt.Sprintf("stopped schedule for %s (%s)", t.Location, t.Schedule.Summary()), "")
	}
	return nil
}

func (c *scheduleChange) sayRemoved(what, remark string) {
	if c.req.Preview {
		c.say("The %s will be removed.%s", what, remark)
	} else {
		c.say("Removed the %s.%s", what, remark)
	}
}
