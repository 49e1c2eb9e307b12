package archive

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// deleteTenant records a deletion at a revision without writes, and returns that.
func (c *cluster) deleteTenant() ids.Revision {
	c.at++
	c.settings[tenancy.DeletionSetting] = tenancy.FormatDeletion(c.at)
	return c.at
}

func (c *cluster) scheduledOptions() Options {
	o := c.options()
	o.Scheduled, o.Hold, o.HoldFor = true, 1, time.Hour
	o.HasSchedule = true
	return o
}

// wantFloor checks that a revision is restored correctly, with the history since a floor.
func (c *cluster) wantFloor(t *testing.T, at, floor ids.Revision) {
	t.Helper()
	p, err := c.a.Point(t.Context(), ids.UserSpace, at)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.restores(t.Context(), c.a, p, ids.UserSpace); err != nil || p.Floor != floor {
		t.Errorf("revision %d has the floor %d, want %d (%v)", at, p.Floor, floor, err)
	}
}

func wantFullFrom(t *testing.T, m *Manifest, floor ids.Revision) {
	t.Helper()
	if m.Base != 0 || m.Pieces[0].Floor != floor {
		t.Errorf("the backup has the base %d and the floor %d, want a full one from %d", m.Base, m.Pieces[0].Floor, floor)
	}
}

func TestFullBackupBeginsAtDeletion(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	o := c.options()
	save(t, a, o)
	c.write(3)
	deleted := c.deleteTenant()
	c.write(3)
	o.Full = true
	wantFullFrom(t, save(t, a, o), deleted)
	if refs, err := a.Backups(t.Context()); err != nil || len(refs) != 2 {
		t.Errorf("without a schedule, there are the backups %v, want no increment (%v)", refs, err)
	}
}

func TestScheduleKeepsPointsBeforeDeletion(t *testing.T) {
	for _, full := range []bool{false, true} {
		c, a := inMemory()
		c.write(3)
		o := c.scheduledOptions()
		first := save(t, a, o)
		c.write(3)
		deleted := c.deleteTenant()
		c.write(3)
		o.Full = full
		if m := save(t, a, o); full {
			wantFullFrom(t, m, deleted)
		}
		for at := ids.Revision(2); at <= first.Revision; at++ {
			c.wantFloor(t, at, 1)
		}
		for at := first.Revision + 1; at < deleted; at++ {
			c.wantFloor(t, at, at)
		}
		for at := deleted; at <= c.at; at++ {
			c.wantFloor(t, at, deleted)
		}
	}
}

// failAfterPieces begins a backup that fails after it has written its pieces.
func failAfterPieces(t *testing.T, a *Archive, o Options) {
	t.Helper()
	o.Settings = func(context.Context) (map[string][]byte, error) { return nil, errNode }
	if _, err := a.Run(t.Context(), o); !errors.Is(err, errNode) {
		t.Fatalf("the interrupted backup returned %v", err)
	}
}

func TestDeletionDuringInterruptedBackup(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	o := c.scheduledOptions()
	failAfterPieces(t, a, o)
	deleted := c.deleteTenant()
	wantFullFrom(t, save(t, a, o), deleted)

	c.write(3)
	failAfterPieces(t, a, o)
	c.write(3)
	deleted = c.deleteTenant()
	o.Full = true
	wantFullFrom(t, save(t, a, o), deleted)
	c.wantFloor(t, deleted-1, deleted-1)
}

func TestDeletionInTheFuture(t *testing.T) {
	c, a := inMemory()
	o := c.scheduledOptions()
	c.write(3)
	save(t, a, o)
	c.settings[tenancy.DeletionSetting] = tenancy.FormatDeletion(c.at + 100)
	o.Full = true
	wantFullFrom(t, save(t, a, o), c.at)
}

// TestDeletionsDuringIncrements deletes a tenant during each of the first increments that precede a full backup.
func TestDeletionsDuringIncrements(t *testing.T) {
	for _, deletions := range []int{1, catchUpsMax, 100} {
		c, a := inMemory()
		c.write(3)
		o := c.scheduledOptions()
		save(t, a, o)
		deleted := []ids.Revision{c.deleteTenant()}
		o.Settings = func(context.Context) (map[string][]byte, error) {
			if len(deleted) <= deletions {
				c.write(3)
				deleted = append(deleted, c.deleteTenant())
			}
			return nil, nil
		}
		o.Full = true
		m := save(t, a, o)
		floor := deleted[min(deletions, catchUpsMax)]
		wantFullFrom(t, m, floor)
		for at := deleted[0]; at <= m.Revision; at++ {
			if _, err := a.Point(t.Context(), ids.UserSpace, at); err != nil {
				t.Errorf("with %d deletions, revision %d is lost: %v", deletions, at, err)
			}
		}
	}
}

func TestPointBetweenTwoDeletions(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	o := c.scheduledOptions()
	save(t, a, o)
	c.deleteTenant()
	c.write(3)
	between := c.at
	c.deleteTenant()
	save(t, a, o)
	c.wantFloor(t, between, between)
}
