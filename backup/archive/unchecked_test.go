package archive

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// makeBackups changes a key before each step, and returns which backups were full (F) or incremental (i). The steps are:
//
//	s  a scheduled backup                       o  an increment by release 0.7.0, or its first backup
//	r  a requested backup                       O  a full backup by release 0.7.0
//	m  an increment with the order "mixed"      R  a requested full backup
//	u  like s, but only users have changed      x  verify finds that the last backup is corrupt
func makeBackups(t *testing.T, c *cluster, steps string) string {
	t.Helper()
	var kinds strings.Builder
	var m *Manifest
	for _, step := range steps {
		if step == 'x' {
			c.a.markCorrupt(t.Context(), m.ref(), errChecksum)
			continue
		}
		if step == 'u' {
			c.auth += 2
		} else {
			c.write(1)
		}
		o := c.options()
		o.Scheduled = strings.ContainsRune("su", step)
		o.Full = strings.ContainsRune("OR", step)
		if strings.ContainsRune("oOm", step) {
			m = saveAsEarlier(t, earlierNodes{cluster: c}, o)
		} else {
			m = save(t, c.a, o)
		}
		if step == 'm' {
			m.Order = "mixed"
			if err := c.a.putJSON(t.Context(), m.ref().name(manifestsDir), m); err != nil {
				t.Fatal(err)
			}
		}
		if m.Base == 0 {
			kinds.WriteByte('F')
		} else {
			kinds.WriteByte('i')
		}
	}
	return kinds.String()
}

func TestScheduleReplacesUncheckedChain(t *testing.T) {
	for steps, want := range map[string]string{
		"ssus":  "Fiii",
		"ooss":  "FiFi",
		"ous":   "FFi",
		"orrss": "FiiFi", // checked increments do not repair their base
		"ssoss": "FiiFi", // a rollback, and another upgrade
		"smss":  "FiFi",
		"smrss": "FiiFi",
	} {
		c, a := inMemory()
		if got := makeBackups(t, c, steps); got != want {
			t.Errorf("%s: got %s, want %s", steps, got, want)
		}
		c.wantRestores(t, a)
	}
}

func TestPruneWaitsForCheckedChain(t *testing.T) {
	for steps, want := range map[string]struct{ dropped, deferred int }{
		"rrRr":  {dropped: 2},
		"ooOo":  {deferred: 2},
		"ooOr":  {deferred: 2},
		"ooOs":  {dropped: 3},
		"rrO":   {deferred: 2}, // the only checked chain would go
		"ooRo":  {deferred: 2}, // release 0.7.0 has extended it
		"ooORx": {deferred: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, a := inMemory()
			makeBackups(t, c, steps)
			time.Sleep(48 * time.Hour)
			p, err := a.Prune(t.Context(), 0, false)
			if err != nil || len(p.Backups) != want.dropped || p.Deferred != want.deferred {
				t.Errorf("%s: got %+v, want %+v: %v", steps, p, want, err)
			}
		})
	}
}

// interrupting lets nodes of release 0.7.0 write the first piece slowly enough to be recorded, and then ends the backup.
type interrupting struct {
	earlierNodes
	cancel func()
}

func (n interrupting) Write(ctx context.Context, node ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	time.Sleep(2 * noteEvery)
	if string(t.Start) == string(ids.UserSpace.Start) {
		return n.earlierNodes.Write(ctx, node, t)
	}
	time.Sleep(time.Second)
	n.cancel()
	return nil, context.Canceled
}

func TestResumedBackupRewritesUncheckedPieces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := withFourKeys()
		c.splitLocked(worldKey(2))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		o := c.options()
		o.Scheduled = true
		o.Nodes = interrupting{cluster: c, cancel: cancel}
		if _, err := a.Run(ctx, o); !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		interrupted := c.at
		c.write(1)
		o.Nodes = c
		if m := save(t, a, o); m.Revision != interrupted || m.Order != orderChecked {
			t.Errorf("got revision %d with order %q, want %d, checked", m.Revision, m.Order, interrupted)
		}
	})
}
