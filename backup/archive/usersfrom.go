package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// UsersFrom chooses the backup whose users a restore gets, if its point lies between two backups. The zero value chooses
// neither, so they must agree. It is a pflag.Value.
type UsersFrom string

// The choices.
const (
	UsersFromEarlier UsersFrom = "earlier"
	UsersFromLater   UsersFrom = "later"
)

func (u *UsersFrom) String() string { return string(*u) }

// Type implements pflag.Value.
func (*UsersFrom) Type() string { return "earlier|later" }

// Set implements pflag.Value.
func (u *UsersFrom) Set(text string) error {
	choice := UsersFrom(text)
	if choice != UsersFromEarlier && choice != UsersFromLater {
		return errors.New("expected earlier or later")
	}
	*u = choice
	return nil
}

// UsersDifferError says that the users at a revision are unknown, because the backups around it disagree.
type UsersDifferError struct {
	Revision, Earlier, Later ids.Revision
	Differences              []string
}

// differencesShown limits the list in an error.
const differencesShown = 20

func (e *UsersDifferError) Error() string {
	shown := e.Differences[:min(len(e.Differences), differencesShown)]
	list := strings.Join(shown, "; ")
	if more := len(e.Differences) - len(shown); more > 0 {
		list += fmt.Sprintf("; and %d more", more)
	}
	backups := fmt.Sprintf("the backups of revisions %d and %d", e.Earlier, e.Later)
	if e.Earlier == e.Later {
		backups = "two backups of that revision"
	}
	return fmt.Sprintf("the users at revision %d are unknown, because they changed between %s (%s)", e.Revision, backups, list)
}

// ErrEarlierUsers says that a restore between two backups can get only the users of the later one.
var ErrEarlierUsers = errors.New("the users of the backup before the restore point are unreadable")

// between reports whether the point lies between two backups of its history.
func (p *Point) between() bool {
	return p.stateErr != nil || p.next != nil || p.state.Revision < p.Revision
}

// later returns the backup after a point that lies between two.
func (p *Point) later() *Manifest { return cmp.Or(p.next, p.top) }

// UsersTime returns the time of the backup whose users UsersAt returns.
func (p *Point) UsersTime(from UsersFrom) time.Time {
	if p.between() && from == UsersFromLater {
		return p.later().Time
	}
	return p.StateTime
}

// UsersAt returns the users, roles and tenants that a restore of the whole cluster gets. Users have no revisions, so between
// two backups they may be those of either. If these differ and from chooses neither, the error is a *UsersDifferError.
func (a *Archive) UsersAt(ctx context.Context, p *Point, from UsersFrom) (auth etcdfile.Auth, err error) {
	recent := p.state // a backup that is not older than the point
	if p.between() {
		recent = p.later()
	}
	if p.between() && from == "" {
		if err := a.checkSameUsers(ctx, p); err != nil {
			return auth, err
		}
	}
	if p.between() && from == UsersFromLater {
		auth, err = a.authOf(ctx, p.later())
		auth = saved.At(auth, p.Revision)
	} else {
		auth, err = a.AuthAt(ctx, p)
	}
	if err != nil {
		return etcdfile.Auth{}, err
	}
	return a.withFloors(ctx, auth, p, recent)
}

// checkSameUsers compares the users of the backups around a point.
func (a *Archive) checkSameUsers(ctx context.Context, p *Point) error {
	if p.stateErr != nil {
		return fmt.Errorf("%w: %w", ErrEarlierUsers, p.stateErr)
	}
	before, err := a.authOf(ctx, p.state)
	if isDamaged(err) {
		return fmt.Errorf("%w: %w", ErrEarlierUsers, err)
	} else if err != nil {
		return err
	}
	if later := p.later().Users; later != nil && later.describes(&before) {
		return nil
	}
	var differences []string
	switch after, err := a.authOf(ctx, p.later()); {
	case isDamaged(err), err != nil && p.next != nil && !a.canDecrypt(p.next):
		differences = []string{"the later users are unreadable: " + err.Error()}
	case err != nil:
		return err
	default:
		differences = saved.Differences(before, after)
	}
	if len(differences) == 0 {
		return nil
	}
	return &UsersDifferError{Revision: p.Revision, Earlier: p.state.Revision, Later: p.later().Revision, Differences: differences}
}
