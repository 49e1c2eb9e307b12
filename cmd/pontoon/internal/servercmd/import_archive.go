package servercmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/spf13/pflag"
)

// pastOptions select which backup, and which parts of it, to import. The server has some of these flags, with
// the prefix "import-". The zero value is the last backup.
type pastOptions struct {
	at              string
	revision        int64
	keepRevisions   bool
	identity        string
	withoutSettings bool
	usersFrom       archive.UsersFrom

	flags *pflag.FlagSet // nil for the server's --import
}

func (o *pastOptions) register(fs *pflag.FlagSet) {
	o.flags = fs
	fs.StringVar(&o.at, "at", "",
		"point in time to restore from a backup location, such as 21:30 or \"2026-12-18 21:30\" (default: the latest backup)")
	fs.Int64Var(&o.revision, "revision", 0, "revision to restore from a backup location, instead of a point in time")
	fs.BoolVar(&o.keepRevisions, "keep-revisions", false,
		"continue from the backup's revision without a bump, even if clients have seen later revisions")
	fs.StringVar(&o.identity, "identity", "", "path to the age identity file that decrypts the backups")
	fs.BoolVar(&o.withoutSettings, "without-settings", false,
		"do not restore quotas, placement rules and rebalancing settings")
	fs.Var(&o.usersFrom, "users-from", backupcmd.UsersFromHelp)
}

// flagPrefix returns what precedes the names of the flags.
func (o *pastOptions) flagPrefix() string {
	if o.flags == nil {
		return "--import-"
	}
	return "--"
}

// checkFlags rejects flags that would have no effect on the kind of source, or that contradict each other.
func (o *importOptions) checkFlags() error {
	p := &o.past
	at := p.at != "" || p.flags != nil && p.flags.Changed("at")
	prefix := p.flagPrefix()
	if !isArchive(o.file) {
		for _, f := range []struct {
			name string
			set  bool
		}{
			{"at", at}, {"revision", p.revision != 0}, {"keep-revisions", p.keepRevisions},
			{"identity", p.identity != ""}, {"users-from", p.usersFrom != ""},
		} {
			if _, err := os.Stat(o.file); f.set && err == nil { // a missing file has a better error
				return fmt.Errorf("%s applies only to a backup location, and %s is not one: remove the flag; etcd "+
					"snapshots and data directories are always imported in full", prefix+f.name, o.file)
			}
		}
		return nil
	}
	switch {
	case at && p.at == "":
		return errors.New(`invalid --at "": expected a point in time; omit the flag to use the latest backup`)
	case at && p.revision != 0:
		return fmt.Errorf("%[1]sat and %[1]srevision are mutually exclusive", prefix)
	case at && !o.offline && !isAbsolute(p.at):
		return fmt.Errorf("invalid --import-at %q: expected a date and time that is the same for all nodes, such as "+
			"2026-12-18T21:30:00Z", p.at)
	case p.revision < 0:
		return fmt.Errorf("invalid %srevision %d: expected a positive number", prefix, p.revision)
	case p.keepRevisions && (o.BumpRevision > 0 || o.MarkCompacted):
		return errors.New("--keep-revisions conflicts with --bump-revision and --mark-compacted: remove one")
	case p.usersFrom != "" && o.WithoutAuth:
		return fmt.Errorf("%susers-from and --without-auth are mutually exclusive", prefix)
	case o.SkipHashCheck:
		return errors.New("--skip-hash-check applies only to snapshot files: backups are always verified")
	}
	return nil
}

// isAbsolute reports whether a point in time is valid, and does not depend on when it is read.
func isAbsolute(at string) bool {
	now, err := cli.ParseMoment(at, time.Now())
	earlier, _ := cli.ParseMoment(at, time.Unix(0, 0))
	return err == nil && now.Equal(earlier)
}

// isArchive reports whether an import is from backups, and not from a file of etcd.
func isArchive(path string) bool {
	_, manifests := os.Stat(filepath.Join(path, "manifests"))
	_, owner := os.Stat(filepath.Join(path, "cluster.json"))
	return strings.Contains(path, "://") || manifests == nil || owner == nil
}

// pastSource is a point of a backup that is ready to be imported.
type pastSource struct {
	*archive.History
	text     string   // describes the point
	restored []string // settings that the new cluster gets
	omitted  []string // what it does not get
}

var _ restore.Indexed = (*pastSource)(nil)

func (s *pastSource) omit(format string, args ...any) {
	s.omitted = append(s.omitted, fmt.Sprintf(format, args...))
}

// openPast opens backups for an import.
func openPast(ctx context.Context, server *serverOptions) (*pastSource, error) {
	o := &server.imports
	a, err := backupcmd.OpenArchive(o.file, o.past.identity)
	if err != nil {
		return nil, err
	}
	p, taken, err := backupcmd.FindPoint(ctx, a, ids.UserSpace, o.past.at, o.past.revision)
	if err != nil {
		return nil, err
	}
	s := &pastSource{}
	var auth etcdfile.Auth
	if o.WithoutAuth {
		s.omit("users and roles (--without-auth): all clients have full access")
	} else if auth, err = o.past.users(ctx, a, p); err != nil {
		return nil, err
	}
	var settings map[string][]byte
	if o.past.withoutSettings {
		s.omit("%s (--without-settings)", backupcmd.AllSettings)
	} else if settings, err = s.restoreSettings(ctx, a, p, o.past.usersFrom, server.cfg.Replicas); err != nil {
		return nil, err
	}
	bump := ids.Revision(archive.BumpDefault)
	if o.BumpRevision > 0 {
		bump = ids.Revision(o.BumpRevision)
	}
	if o.past.keepRevisions {
		bump = 0
	}
	if s.History, err = a.Restore(ctx, p, bump, auth); err != nil {
		return nil, err
	}
	s.SetSettings(settings)
	lines := []string{fmt.Sprintf("%s: revision %d, %s", o.file, p.Revision, humanize.Bytes(uint64(p.Bytes))), taken}
	lines = append(lines, stateLines(p, o.past.usersFrom)...)
	if len(s.restored) > 0 {
		lines = append(lines, "Restored settings: "+strings.Join(s.restored, ", "))
	}
	lines = append(lines, ruleWarnings(settings, max(len(server.cfg.InitialCluster), 1))...)
	lines = append(lines, sizeWarning(settings)...)
	lines = append(lines, scheduleWarnings(settings)...)
	if len(server.cfg.InitialCluster) > 1 && o.past.revision == 0 && o.offline {
		// The last backup, and a relative time, may be another point by the time of the next import.
		lines = append(lines, "To restore the same point on the other nodes, use --at "+
			p.RepeatTime().UTC().Format(time.RFC3339Nano))
	}
	s.text = strings.Join(lines, "\n")
	return s, nil
}

// users returns the users and roles of the new cluster.
func (o *pastOptions) users(ctx context.Context, a *archive.Archive, p *archive.Point) (etcdfile.Auth, error) {
	auth, err := a.UsersAt(ctx, p, o.usersFrom)
	_, differ := errors.AsType[*archive.UsersDifferError](err)
	if err == nil || differ || errors.Is(err, archive.ErrEarlierUsers) {
		return auth, backupcmd.ExplainUsers(err, o.flagPrefix()+"users-from")
	}
	return auth, fmt.Errorf("users and roles: %w (use --without-auth to skip them)", err)
}

// stateLines says which backups provide the state that has no revisions, unless that is the point's own.
func stateLines(p *archive.Point, from archive.UsersFrom) []string {
	users := p.UsersTime(from)
	switch {
	case p.StateTime.IsZero():
		return nil
	case !users.Equal(p.StateTime):
		return []string{fmt.Sprintf("Users come from the backup taken at %s, and settings from that at %s.",
			cli.TimeText(users), cli.TimeText(p.StateTime))}
	case !p.StateTime.Equal(p.Time):
		return []string{"Users and settings come from the backup taken at " + cli.TimeText(p.StateTime) + "."}
	}
	return nil
}
