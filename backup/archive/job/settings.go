// Package job makes the backups of a cluster: those on a schedule, and those that an operator asks for. Start
// with Keeper.Run. Each node has a Writer for the files, and health.go has what status reports.
//
// What is asked for, and how far it is, are settings of the cluster. So every node knows them, and the node
// of the next sequencer goes on. Older releases keep such settings without reading them.
package job

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The names of the settings, each followed by the location of an archive. A setting without a value counts as
// none.
const (
	schedulePrefix = "backup/schedule/"
	stoppedPrefix  = "backup/stopped/"
	requestPrefix  = "backup/request/"
	statusPrefix   = "backup/status/"
)

// Schedule says how often backups are made. Operators set it.
type Schedule struct {
	Since time.Time     `json:"since"` // when it was set
	Every time.Duration `json:"every"` // between two backups
	Full  time.Duration `json:"full"`  // between two full ones
	Keep  time.Duration `json:"keep"`  // how far back a restore can go
	// HoldMax is how long history is kept for a backup that does not succeed.
	HoldMax    time.Duration `json:"holdMax"`
	Recipients []string      `json:"recipients,omitempty"` // see archive.Options
	// Plaintext says that an operator has turned encryption off, so that unencrypted backups may follow
	// encrypted ones.
	Plaintext bool `json:"plaintext,omitempty"`
	// Name lets a deployment tool move or remove its schedule without knowing the previous location.
	Name string `json:"name,omitempty"`
}

// DefaultSchedule has the fields that a new schedule gets unless an operator sets them.
var DefaultSchedule = Schedule{Every: 5 * time.Minute, Full: 7 * 24 * time.Hour, HoldMax: 24 * time.Hour}

// Summary describes a schedule.
func (s *Schedule) Summary() string {
	text := fmt.Sprintf("every %s, full backup every %s", humanize.Days(s.Every), humanize.Days(s.Full))
	if s.Keep > 0 {
		text += ", kept for " + humanize.Days(s.Keep)
	}
	if len(s.Recipients) > 0 {
		text += ", encrypted"
	}
	return text
}

// Check returns an error if a schedule is invalid.
func (s *Schedule) Check() error {
	switch {
	case s.Every < 10*time.Second:
		return fmt.Errorf("invalid --every %v: expected at least 10s", s.Every)
	case s.Full < s.Every:
		return fmt.Errorf("invalid --full %v: expected at least --every (%v)", s.Full, s.Every)
	case s.Keep != 0 && s.Keep < s.Every:
		return fmt.Errorf("invalid --keep %v: expected at least --every (%v)", s.Keep, s.Every)
	case s.HoldMax < 0:
		return fmt.Errorf("invalid --hold-max %v: expected at least 0", s.HoldMax)
	}
	_, err := archive.ParseRecipients(s.Recipients) // includes a trial encryption
	return err
}

// Request asks for one backup.
type Request struct {
	ID         uint64   `json:"id,string"`
	Full       bool     `json:"full,omitempty"`
	Recipients []string `json:"recipients,omitempty"` // empty: those of the schedule
	Plaintext  bool     `json:"plaintext,omitempty"`  // do not encrypt, whatever the schedule and earlier backups do
	// AcceptLoss permits the backup although the location has lost earlier ones (see Loss), or may still belong to the
	// cluster from which this one was forced. Nothing else does: scripts repeat schedules and full backups routinely.
	AcceptLoss bool `json:"acceptLoss,omitempty"`
	// FullFor is the replaced request from which this one has Full; 0 if it is its own. See Target.NextRequest.
	FullFor uint64 `json:"fullFor,string,omitempty"`
}

// Status says what has become of schedule and request. The node that makes the backups sets it.
type Status struct {
	Request uint64 `json:"request,string"` // the last one that was answered
	// Running says that a backup is being made. Done of Total pieces are written.
	Running  bool         `json:"running,omitempty"`
	Revision ids.Revision `json:"revision,omitempty"` // of the running one
	Done     int          `json:"done,omitempty"`
	Total    int          `json:"total,omitempty"`
	Bytes    int64        `json:"bytes,omitempty"`
	Error    string       `json:"error,omitempty"` // of the last try; empty: it succeeded
	Last     Result       `json:"last"`            // the last success
	LastFull time.Time    `json:"lastFull"`
	Pruned   time.Time    `json:"pruned"`
	// RequestError and RequestResult are the outcome of Request. Unlike Error and Last, they outlast later scheduled backups.
	// 0.9.0 does not store the result.
	RequestError  string `json:"requestError,omitempty"`
	RequestResult Result `json:"requestResult,omitzero"`
	// Advanced is when the running backup last finished a range.
	Advanced time.Time `json:"advanced,omitzero"`
	// PruneError is the error of the last attempt to remove old backups.
	PruneError string `json:"pruneError,omitempty"`
	// Lost is the last time that backups had vanished from the location. See Target.RecentLoss.
	Lost Loss `json:"lost,omitzero"`
	// Incomplete is the last backup that lacks ranges; zero if a complete one has followed it.
	Incomplete Result `json:"incomplete,omitzero"`
	// Inherited says that the cluster from which this one was forced had a schedule here, and that no backup has succeeded since.
	Inherited bool `json:"inherited,omitempty"`
}

// Result describes a backup that succeeded.
type Result struct {
	Revision  ids.Revision  `json:"revision"`
	Base      ids.Revision  `json:"base"` // 0: it is full
	Time      time.Time     `json:"time"` // when it began
	Took      time.Duration `json:"took"`
	Ranges    int           `json:"ranges"` // pieces: a large range counts several times
	Changed   int           `json:"changed"`
	Bytes     int64         `json:"bytes"`
	Unchanged bool          `json:"unchanged,omitempty"` // nothing was written since the backup before
	Encrypted bool          `json:"encrypted,omitempty"`
}

// Target is all that the cluster knows of the backups to one spelling of a location. See Aliases.
type Target struct {
	Location string
	Schedule *Schedule // nil: there is none
	Request  *Request  // nil: there was none
	Status   Status
}

// Targets reads the settings, in the order of locations. It ignores what it cannot read: that was written by
// a newer release.
func Targets(settings map[string][]byte) []*Target {
	all := map[string]*Target{}
	for name, value := range settings {
		for _, prefix := range []string{schedulePrefix, requestPrefix, statusPrefix} {
			location, ok := strings.CutPrefix(name, prefix)
			if !ok || len(value) == 0 {
				continue
			}
			t := all[location]
			if t == nil {
				t = &Target{Location: location}
				all[location] = t
			}
			t.read(prefix, value)
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *Target) int { return cmp.Compare(a.Location, b.Location) })
}

func (t *Target) read(prefix string, value []byte) {
	switch prefix {
	case schedulePrefix:
		if s := new(Schedule); json.Unmarshal(value, s) == nil && s.Every > 0 {
			t.Schedule = s
		}
	case requestPrefix:
		if r := new(Request); json.Unmarshal(value, r) == nil {
			t.Request = r
		}
	case statusPrefix:
		if s := (Status{}); json.Unmarshal(value, &s) == nil {
			t.Status = s
		}
	}
}

// ScheduleSetting returns the setting for a schedule; nil ends it.
func ScheduleSetting(location string, s *Schedule) *pontoonpb.SettingRecord {
	r := &pontoonpb.SettingRecord{Name: schedulePrefix + location}
	if s != nil {
		r.Value = encode(s)
	}
	return r
}

// RequestSetting returns the setting for a request.
func RequestSetting(location string, r *Request) *pontoonpb.SettingRecord {
	return &pontoonpb.SettingRecord{Name: requestPrefix + location, Value: encode(r)}
}

func encode(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic("job: failed to encode a setting as JSON: " + err.Error()) // times of the year 10000 only
	}
	return data
}

// holdID is the id of the hold that keeps history for the next backup to a location.
func holdID(location string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(location)) // never fails
	return h.Sum64() | 1
}
