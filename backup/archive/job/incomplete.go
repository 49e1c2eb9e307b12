package job

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
)

// incompleteRest is how many times its own duration passes before an incomplete backup is repeated on a
// schedule. Each is full, and an interval that suits increments would keep a degraded cluster busy.
const incompleteRest = 5

// errStillIncomplete says that quorum is still lost, and the next incomplete backup is not due.
var errStillIncomplete = errors.New("ranges have lost quorum")

// incompleteError is the outcome of an attempt that saved only some ranges. It is an error so that nothing
// counts it as a backup.
type incompleteError struct {
	location string
	gaps     *archive.Gaps
	result   Result
}

func (e *incompleteError) Error() string {
	return fmt.Sprintf("the backup of revision %d is incomplete, because ranges have lost quorum. Missing: %v. "+
		"The rest was saved to %s. Start the lost nodes or run pontoon range recover, then back up again",
		e.result.Revision, e.gaps, archive.IncompleteLocation(e.location))
}

// runOrSaveRest makes a backup. If ranges have lost quorum, it saves the others and returns an error.
func (a *attempt) runOrSaveRest(
	ctx context.Context, to *archive.Archive, o archive.Options,
) (*archive.Manifest, error) {
	if err := a.saveRest(ctx, to, o); err != nil {
		return nil, err
	}
	m, err := to.Run(ctx, o)
	if err != nil && ctx.Err() == nil && !errors.Is(err, archive.ErrOvertaken) {
		// Quorum may have been lost while the backup ran.
		if rest := a.saveRest(ctx, to, o); errors.As(rest, new(*incompleteError)) {
			return nil, rest
		}
	}
	return m, err
}

// saveRest makes an incomplete backup. It returns nil if a complete one seems possible.
func (a *attempt) saveRest(ctx context.Context, to *archive.Archive, o archive.Options) error {
	st := &a.target.Status
	if last := st.Incomplete; a.request == nil && st.Error != "" &&
		!walltime.Elapsed(last.Time, a.k.now(), max(a.primary.Schedule.Every, incompleteRest*last.Took)) {
		if archive.QuorumLost(ctx, o) {
			return errStillIncomplete
		}
		return nil
	}
	var writing time.Time // zero while it waits for the ranges; Progress is not called concurrently
	report := o.Progress
	o.Progress = func(p archive.Progress) {
		if writing.IsZero() {
			writing = time.Now()
		}
		report(p)
	}
	m, err := to.RunIncomplete(ctx, o)
	if m == nil {
		return err
	}
	return &incompleteError{location: o.Location, gaps: m.Gaps, result: Result{
		Revision: m.Revision, Time: m.Time, Took: time.Since(writing), Changed: m.Changed(), Bytes: m.Size(),
		Encrypted: len(m.Recipients) > 0,
	}}
}
