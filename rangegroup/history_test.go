package rangegroup

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	dto "github.com/prometheus/client_model/go"
)

// checkVersions compares a read of history with a scan of the engine. It reports whether the read has scanned too.
func checkVersions(t *testing.T, h *Host, p Past) (scanned bool) {
	t.Helper()
	var got, want []string
	var before, after dto.Metric
	view := h.engine.View()
	defer view.Close()
	errs := []error{
		view.Versions(p.Span, p.From, p.To, func(key []byte, v *storage.Version) bool {
			want = append(want, fmt.Sprintf("%.8q@%d", key, v.Mod))
			return true
		}),
		h.metrics.scans.Write(&before),
		h.Versions(context.Background(), p, func(ev *Event) bool {
			got = append(got, fmt.Sprintf("%.8q@%d", ev.Key, ev.Rev))
			return true
		}),
		h.metrics.scans.Write(&after),
	}
	if !slices.Equal(got, want) || slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		t.Fatalf("%v in (%d, %d]: %v\ngot  %v\nwant %v", p.Span, p.From, p.To, errs, got, want)
	}
	return after.GetCounter().GetValue() > before.GetCounter().GetValue()
}

// TestRecentWrites: a read that looks up the recently written keys finds the same as a scan, whatever has written
// them. Reads of recent history do not scan.
func TestRecentWrites(t *testing.T) {
	for seed := range int64(3) {
		w, rng := newFeedWorld(t, seed), rand.New(rand.NewSource(seed))
		key := func() string { return fmt.Sprint("k", rng.Intn(30), strings.Repeat("\x00", rng.Intn(2))) }
		lookups, final := 0, ids.Revision(0)
		for rev := ids.Revision(10); rev < 600; rev += 2 {
			h := logentry.Header{Kind: logentry.Steps, First: rev, Last: rev}
			versions := map[string]storage.Version{}
			switch rng.Intn(80) {
			case 0:
				h.Deletes = []storage.SpanDelete{{Span: ids.UserSpace, At: rev}}
			case 1:
				versions[key()+strings.Repeat("x", recentKeyBytesMax)] = live(rev, 0, "long")
			case 2: // a restart
				w.r = newReplica(w.h, snapshotState(w.r))
				w.r.setGroup(w.g)
				w.h.register(w.r).Seal()
				final = rev
			case 3, 4, 5, 6: // a transaction that is resolved late
				late := max(rev-5, final+1)
				h.TxnFirst, h.TxnLast = late, late
				versions[fmt.Sprint("k", rev, "t")] = live(late, 0, "late")
			default:
				for range 1 + rng.Intn(20) {
					versions[key()] = live(rev, 0, "v")
				}
			}
			w.entry(h, versions)
			p := Past{Range: 3, Span: ids.UserSpace, From: max(0, rev-ids.Revision(rng.Intn(80)))}
			if p.To = p.From + ids.Revision(rng.Intn(100)); rng.Intn(2) == 0 {
				p.Span = ids.UserSpan([]byte(key()), []byte("k5"))
			}
			if !checkVersions(t, w.h, p) {
				lookups++
			}
		}
		if lookups < 100 {
			t.Errorf("seed %d: only %d reads did not scan", seed, lookups)
		}
	}
}

// TestHistoryAfterSnapshot: versions that a snapshot has brought are found, although the replica never wrote them.
func TestHistoryAfterSnapshot(t *testing.T) {
	w := newFeedWorld(t, 1)
	behind := newReplica(w.h, snapshotState(w.r))
	w.many(3, 10)
	behind.restored(snapshotState(w.r))
	w.h.register(behind).Seal()
	checkVersions(t, w.h, Past{Range: 3, Span: ids.UserSpace, From: 9, To: 10})
}

// TestHistoryAfterMerge: a range finds the versions that its absorbed neighbor wrote.
func TestHistoryAfterMerge(t *testing.T) {
	w := newMergeWorld(t)
	w.put(w.left, "a", "1")
	w.put(w.right, "m", "2")
	w.ask(w.left, w.freeze())
	w.run(w.left)
	checkVersions(t, w.hosts[0], Past{Range: 3, Span: ids.UserSpace, From: 1, To: 1 << 60})
}

// TestVersionsWithHints: listed keys save the scan, and each kind of read supplies the same previous versions, except at
// the floor, where they may be collected. Listed keys do not bypass the check of the floor.
func TestVersionsWithHints(t *testing.T) {
	w := newFeedWorld(t, 1)
	for i, keys := range []string{"abd", "abcd", "a", "b"} {
		rev, versions := ids.Revision(5+i), map[string]storage.Version{}
		for _, key := range keys {
			v := live(rev, 0, fmt.Sprint(rev))
			if key != 'c' {
				v.Create = 5
			}
			versions[string(key)] = v
		}
		w.entry(logentry.Header{Kind: logentry.Writes, First: rev, Last: rev}, versions)
	}
	w.r.written.skipTo(8)
	var keys [][]byte
	for _, key := range "abcd" {
		keys = append(keys, ids.UserKey([]byte{byte(key)}))
	}
	read := func(p Past) (text string, err error) {
		p.Range, p.Span, p.To = 3, ids.UserSpan([]byte("a"), []byte("d")), 7
		err = w.h.Versions(t.Context(), p, func(ev *Event) bool {
			if text += fmt.Sprintf(" %s@%d=%s", ids.EtcdKey(ev.Key), ev.Rev, ev.Value); ev.Prev != nil {
				text += "<" + string(ev.Prev.Value)
			}
			return true
		})
		return text, err
	}
	expect := func(p Past, want string) {
		t.Helper()
		for _, p.Keys = range [][][]byte{nil, keys} {
			if got, err := read(p); got != want || err != nil {
				t.Errorf("%+v: got %q, %v; want %q", p, got, err, want)
			}
		}
	}
	expect(Past{From: 5}, " a@7=7 a@6=6 b@6=6 c@6=6")
	expect(Past{From: 5, KeysOnly: true}, " a@7= a@6= b@6= c@6=")
	expect(Past{From: 5, Previous: true}, " a@7=7 a@6=6<5 b@6=6<5 c@6=6")
	if checkVersions(t, w.h, Past{Range: 3, Span: ids.UserSpace, From: 5, To: 7, Keys: keys}) {
		t.Error("a read of listed keys has scanned")
	}
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 6}, nil)
	expect(Past{From: 5, Previous: true}, " a@7=7 a@6=6 b@6=6 c@6=6")
	expect(Past{From: 6, Previous: true}, " a@7=7<6")
	if got, err := read(Past{From: 4, Keys: keys}); !errors.As(err, new(*CompactedError)) {
		t.Errorf("below the floor, got %q, %v", got, err)
	}
}
