package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// FindPoint returns the point that --at or --revision selects; without either, the last backup. The text says
// which point that is, because backups may not have the very time that was requested.
func FindPoint(
	ctx context.Context, a *archive.Archive, span ids.Span, at string, revision int64,
) (p *archive.Point, text string, err error) {
	var requested time.Time
	if at == "" {
		p, err = a.Point(ctx, span, ids.Revision(revision))
	} else if requested, err = cli.ParseMoment(at, time.Now()); err != nil {
		err = cli.Usagef("--at: %w", err)
	} else {
		p, err = a.PointAt(ctx, span, requested)
	}
	if err != nil {
		return nil, "", err
	}
	text = fmt.Sprintf("Revision %d", p.Revision)
	if !p.Time.IsZero() {
		text += ", which was current at " + cli.TimeText(p.Time)
	}
	text += "."
	if gap := requested.Sub(p.Time); at != "" && gap >= time.Second {
		text += fmt.Sprintf(" That is %v before the requested time; the backups record nothing in between.",
			gap.Round(time.Second))
	}
	if p.Gaps != nil {
		text += "\n" + gapsText(p.Gaps)
	}
	return p, text, nil
}

// gapsText says what a restore from an incomplete backup lacks.
func gapsText(g *archive.Gaps) string {
	text := "This backup is INCOMPLETE. Missing:\n  " + strings.Join(g.Lines(), "\n  ")
	if g.Leases {
		text += "\nIn a new cluster, keys with a missing lease expire after 60s unless the lease is renewed."
	}
	return text
}

// AllSettings names what a cluster has beside its keys, leases and users.
const AllSettings = "quotas, placement rules, rebalancing settings and backup schedules"

// SettingsNotInFiles names those of AllSettings that a snapshot file lacks.
const SettingsNotInFiles = "rebalancing settings"

// UsersFromHelp describes --users-from.
const UsersFromHelp = "which backup's users and roles to restore if they differ before and after the restore point"

// ExplainUsers adds the remedy to an error of archive.Archive.UsersAt. flag is the command's name for --users-from.
func ExplainUsers(err error, flag string) error {
	if errors.Is(err, archive.ErrEarlierUsers) {
		return fmt.Errorf("%w; use %s later to restore those of the backup after it", err, flag)
	}
	if _, differ := errors.AsType[*archive.UsersDifferError](err); !differ {
		return err
	}
	return fmt.Errorf("%w: choose with %[2]s earlier or %[2]s later, or restore the revision of either backup", err, flag)
}
