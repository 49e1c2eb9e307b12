package audit

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"
)

const (
	// writeBytes is from how many bytes on the writer writes without waiting for more.
	writeBytes = 1 << 20
	// lookEvery is how often the writer asks for the space of the disk. After a failed write it also is the
	// time until the next attempt; records that come meanwhile are lost.
	lookEvery = time.Second
	// spareMin is the space that the disk must have for the log. A log that has stopped needs twice as much
	// to go on, so that it does not change between both all the time.
	spareMin = 64 << 20

	// Of the calls that a caller is refused, refusalsMax get a line each second, and the others are
	// counted. Above callersMax callers in a second, the others count as one.
	refusalsMax = 10
	callersMax  = 256
)

// errNoSpace stops the log before the disk is full.
var errNoSpace = errors.New("the disk is nearly full")

// writer takes the records out of the ring and writes them to the files. Its goroutine owns all fields.
type writer struct {
	log   *Log
	spent []entry // empty; the ring reuses its memory

	out  []byte // whole lines
	ends []int  // where each record in out ends
	lost int64  // what the first line in out says

	look    time.Time // when to ask for the space of the disk again
	stopped error     // why the last write failed; nil: it did not
	missing int64     // how many records were lost since

	second   time.Time        // when the first of refusals came
	refusals map[caller]int64 // in the second from then on
}

func (w *writer) run(ctx context.Context) {
	w.refusals = map[caller]int64{}
	for ctx.Err() == nil {
		var asked chan struct{}
		select {
		case <-w.log.ring.filled:
		case asked = <-w.log.asked:
		case <-w.secondOver():
		case <-ctx.Done():
		}
		if asked == nil {
			select {
			case asked = <-w.log.asked:
			case <-w.log.ring.urgent:
			case <-time.After(gatherTime):
			case <-ctx.Done():
			}
		}
		w.take()
		if asked != nil {
			close(asked)
		}
	}
	w.second = time.Time{} // so that take counts the second as over
	w.take()
	if n := w.log.lost.Load(); n > 0 && w.stopped == nil {
		w.addNote(caller{}, "lost", w.log.lost.Swap(0))
		w.write()
	}
	w.writeAdmin()
	w.log.files.close()
	w.log.adminFiles.close()
	w.log.operatorFiles.close()
}

// take writes what is in the ring.
func (w *writer) take() {
	entries := w.log.ring.drain(w.spent)
	for _, e := range entries {
		if e.class != refusal || w.admit(e.by) {
			w.add(e)
		}
	}
	clear(entries)
	w.spent = entries
	w.countRefusals()
	w.write()
}

// add numbers the lines of a record, and appends them to out.
func (w *writer) add(e entry) {
	start := len(w.out)
	for line := range bytes.Lines(e.lines) {
		isFirst := len(w.out) == 0
		w.out = append(w.out, line[:len(line)-len(lineEnd)]...)
		w.out = appendNumber(w.out, "seq", w.log.seq.Add(1))
		if isFirst {
			w.lost = w.log.lost.Swap(0)
			w.out = appendNumber(w.out, "lost", w.lost)
		}
		w.out = append(w.out, lineEnd...)
	}
	w.ends = append(w.ends, len(w.out))
	switch e.class {
	case rootChange:
		w.log.adminFiles.add(w.out[start:])
	case operatorChange:
		w.log.operatorFiles.add(w.out[start:])
	}
	if len(w.out) >= writeBytes {
		w.write()
	}
}

// addNote adds a line that is about a number of calls.
func (w *writer) addNote(by caller, name string, n int64) {
	b := append(w.log.appendTime(nil, time.Now()), w.log.node...)
	b = appendField(b, "user", by.user)
	b = appendField(b, "address", by.host)
	b = appendNumber(b, name, n)
	w.add(entry{lines: append(b, lineEnd...)})
}

// write sends out to all destinations.
func (w *writer) write() {
	if len(w.out) == 0 {
		return
	}
	if w.log.copy != nil {
		_, _ = w.log.copy.Write(w.out) // CopyErr reports a failure
	}
	w.writeFiles()
	w.writeAdmin()
	w.out, w.ends = w.out[:0], w.ends[:0]
}

// writeFiles writes out to the first series. What that does not take is lost.
func (w *writer) writeFiles() {
	n, err := 0, w.stopped
	if now := time.Now(); !now.Before(w.look) {
		w.look, err = now.Add(lookEvery), w.checkSpace()
	}
	if err == nil {
		n, err = w.log.files.write(w.out)
	}
	written, _ := slices.BinarySearch(w.ends, n+1)
	if lost := int64(len(w.ends) - written); lost > 0 {
		w.log.lostTotal.Add(float64(lost))
		w.missing += lost
		if bytes.IndexByte(w.out[:n], '\n') < 0 {
			lost += w.lost
		}
		w.log.lost.Add(lost)
	}
	w.tell(err)
}

// writeAdmin writes and syncs the administrative series.
func (w *writer) writeAdmin() {
	w.log.adminFiles.flush()
	w.log.operatorFiles.flush()
}

// checkSpace returns an error if the node needs the rest of its disk for its data.
func (w *writer) checkSpace() error {
	least := int64(spareMin)
	if w.stopped != nil {
		least *= 2
	}
	if w.log.cfg.Spare() < least {
		return errNoSpace
	}
	return nil
}

// tell logs when the audit log stops, and when it goes on.
func (w *writer) tell(err error) {
	switch log := w.log.cfg.Logger; {
	case err != nil && w.stopped == nil:
		log.Warn("audit log stopped; client changes are not being recorded",
			zap.String("directory", w.log.cfg.Dir), zap.Error(err))
	case err == nil && w.stopped != nil:
		log.Warn("audit log resumed", zap.Int64("records-lost", w.missing))
		w.missing = 0
	}
	w.stopped = err
	w.log.failed.Store(&err)
}

// admit counts a refused call, and reports whether it gets a line.
func (w *writer) admit(by caller) bool {
	w.countRefusals()
	if len(w.refusals) == 0 {
		w.second = time.Now()
	}
	if _, known := w.refusals[by]; !known && len(w.refusals) >= callersMax {
		by = caller{}
	}
	w.refusals[by]++
	return w.refusals[by] <= refusalsMax
}

// secondOver returns a channel that delivers when the refusals of a second are to be counted.
func (w *writer) secondOver() <-chan time.Time {
	if len(w.refusals) == 0 {
		return nil
	}
	return time.After(time.Until(w.second.Add(time.Second)))
}

// countRefusals adds a line for each caller of the last second that had more refused calls than lines.
func (w *writer) countRefusals() {
	if len(w.refusals) == 0 || time.Since(w.second) < time.Second {
		return
	}
	for by, n := range w.refusals {
		if n > refusalsMax {
			w.addNote(by, "refusals", n-refusalsMax)
		}
	}
	clear(w.refusals)
}
