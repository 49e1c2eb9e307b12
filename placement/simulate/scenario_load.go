package simulate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// dataset describes the keys of a prefix.
type dataset struct {
	Prefix string `json:"prefix"`
	// Directories is the number of parts (1). Size, Writes and Reads are those of each.
	Directories int     `json:"directories"`
	Size        Between `json:"size"`
	Writes      Between `json:"writes"`
	Reads       Between `json:"reads"`
	// ValueSize is the size of one version. It adds to the cost of requests, and to history.
	ValueSize Amount `json:"valueSize"`
	// Linked is the share of the writes that are Txns of two random keys of the prefix.
	Linked Amount `json:"linked"`
	// Retention makes the prefix a queue: writes go to rising keys, which are deleted after this time.
	Retention Duration `json:"retention"`
}

// shift is a change of load that may recur. If the scenario has no data, each initial range is a directory.
type shift struct {
	// Prefixes selects the directories (all). Each occurrence affects so many adjacent Directories of them, at a
	// random position (all).
	Prefixes    []string `json:"prefixes"`
	Directories int      `json:"directories"`
	// It begins At a time, recurs at the interval Every (never), and lasts For a time (to the end). If Random is set,
	// Every is the mean of random intervals.
	At     Duration      `json:"at"`
	Every  Duration      `json:"every"`
	Random bool          `json:"random"`
	For    durationRange `json:"for"`
	// Factor multiplies the load, and Daily is the amplitude of a sine wave with a period of 24 hours.
	Factor *Amount `json:"factor"`
	Daily  Amount  `json:"daily"`
	// Writes and Reads are additional requests per second, which the affected directories share.
	Writes Amount `json:"writes"`
	Reads  Amount `json:"reads"`
}

// otherWork takes CPUs of some nodes for something other than their ranges.
type otherWork struct {
	Choice
	CPUs float64 `json:"cpus"`
}

// These limits bound the memory of a run.
const (
	lengthMax      = Duration(30 * 24 * time.Hour)
	directoriesMax = 1_000_000
)

// validateDuration checks what concerns the length of a run. It runs before the defaults are filled in.
func (s *Scenario) validateDuration() error {
	queue := slices.ContainsFunc(s.Data, func(d dataset) bool { return d.Retention != 0 })
	switch {
	case min(s.Duration, s.Warmup) < 0 || s.Duration > lengthMax-s.Warmup:
		return fmt.Errorf("invalid duration or warmup: expected 0 to %v in total", lengthMax)
	case s.CompactEvery < 0:
		return errors.New("invalid compactEvery: expected a positive duration such as 5m")
	case s.Duration == 0 && (s.Warmup > 0 || s.CompactEvery > 0 || len(s.Workload) > 0 || queue):
		return errors.New("workload, warmup, compactEvery and retention require a duration: add one, such as duration: 6h")
	case s.Duration > 0 && (s.CalmFor != 0 || s.StopAfter != 0):
		return errors.New("a run with a duration ends at a fixed time: remove calmFor and stopAfter")
	}
	for i, e := range s.Events {
		if end := s.Warmup + s.Duration; s.Duration > 0 && e.At > end {
			return fmt.Errorf("events: event %d is at %v, after the run ends at %v: raise duration", i+1, e.At, end)
		}
	}
	return nil
}

// validateData checks the data sets, and sorts them by key.
func (s *Scenario) validateData() error {
	if len(s.Data) > 0 && (s.Ranges != RangeGroup{} || s.Prefixes != nil) {
		return errors.New("data replaces ranges and prefixes: remove either it or them")
	}
	total := 0
	for i, d := range s.Data {
		if err := d.check(); err != nil {
			return fmt.Errorf("data[%d]: %w", i, err)
		}
		if total += min(d.Directories, directoriesMax+1); total > directoriesMax {
			return fmt.Errorf("data: too many directories: expected at most %d", directoriesMax)
		}
	}
	slices.SortFunc(s.Data, func(a, b dataset) int { return cmp.Compare(a.Prefix, b.Prefix) })
	for i := 1; i < len(s.Data); i++ {
		if outer, inner := s.Data[i-1].Prefix, s.Data[i].Prefix; strings.HasPrefix(inner, outer) {
			return fmt.Errorf("data: the prefixes %q and %q overlap: give each entry a prefix of its own", outer, inner)
		}
	}
	return nil
}

func (d *dataset) check() error {
	switch {
	case d.Directories < 0 || d.ValueSize < 0:
		return errors.New("invalid directories or valueSize: expected a positive number")
	case d.Linked < 0 || d.Linked > 1 || d.Linked > 0 && d.Retention > 0:
		return errors.New("invalid linked: expected 0% to 100%, and no retention")
	case d.Retention < 0 || d.Retention > lengthMax:
		return fmt.Errorf("invalid retention: expected 0 to %v", lengthMax)
	case d.Retention > 0 && (d.Directories != 0 || d.Size != Between{}):
		return errors.New("the size of a queue follows from writes, valueSize and retention: remove size and directories")
	case d.Retention > 0 && (d.Writes.High == 0 || d.ValueSize == 0):
		return errors.New("a queue would stay empty: add writes and valueSize")
	}
	return nil
}

func (s *Scenario) validateWorkload() error {
	for i := range s.Workload {
		sh := &s.Workload[i]
		if err := sh.check(); err != nil {
			return fmt.Errorf("workload[%d]: %w", i, err)
		}
		for _, prefix := range sh.Prefixes {
			if !s.hasDirectory(prefix) {
				return fmt.Errorf("workload[%d]: no directory has the prefix %q: use one from data or prefixes, other than a queue's", i, prefix)
			}
		}
	}
	return nil
}

func (sh *shift) check() error {
	switch {
	case sh.Factor == nil && sh.Daily == 0 && sh.Writes == 0 && sh.Reads == 0:
		return errors.New("the load would not change: add factor, daily, writes or reads")
	case sh.Factor != nil && *sh.Factor < 0 || sh.Writes < 0 || sh.Reads < 0 || sh.Directories < 0:
		return errors.New("invalid factor, writes, reads or directories: expected 0 or more")
	case sh.Daily < 0 || sh.Daily > 1:
		return errors.New("invalid daily: expected 0% to 100%")
	case sh.At < 0 || max(sh.At, sh.Every, sh.For.high) > lengthMax:
		return fmt.Errorf("invalid at, every or for: expected 0 to %v", lengthMax)
	case (sh.Random || sh.Every != 0) && sh.Every < Duration(time.Second):
		return errors.New("invalid every: expected at least 1s")
	case sh.Every != 0 && sh.For.high == 0:
		return errors.New("a recurring change must end: add for, such as for: 1m")
	}
	return nil
}

// hasDirectory reports whether a prefix selects a directory that shifts apply to.
func (s *Scenario) hasDirectory(prefix string) bool {
	found := prefix == ""
	for name := range s.Prefixes {
		found = found || strings.HasPrefix(name, prefix)
	}
	for _, d := range s.Data {
		found = found || d.Retention == 0 && strings.HasPrefix(d.Prefix, prefix)
	}
	if s.live != nil {
		for _, r := range s.live.Ranges {
			found = found || prefixSpan(prefix).Contains(startOf(r.Desc))
		}
	}
	return found
}
