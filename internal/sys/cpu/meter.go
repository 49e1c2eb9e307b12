package cpu

import (
	"cmp"
	"io/fs"
	"os"
	"path"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cgroup"
)

// Meter measures how many CPUs this process uses, and how many it may use, which can be less than one in a cgroup. It
// is not safe for concurrent use.
type Meter struct {
	files fs.FS // the root file system, for /proc and /sys
	time  func() time.Duration
	last  reading
	over  time.Duration // the minimum measurement interval; 0 means readEvery
	// quotaAt is when the quota was last read, and searchedAt when all cgroups were.
	quotaAt, searchedAt time.Time
	// used and cpus are the last results.
	used, cpus float64
}

// reading is a sample of the counters.
type reading struct {
	at        time.Time
	used      time.Duration
	quota     quota
	throttled int64
}

// quota is the CPU limit of the most restrictive cgroup.
type quota struct {
	dir    string // of the group; empty: there is no limit
	cpus   float64
	period time.Duration
}

// NewMeter returns a meter for this process.
func NewMeter() *Meter { return &Meter{files: os.DirFS("/"), time: Time} }

// NewMeterOver is NewMeter with a minimum measurement interval other than one second.
func NewMeterOver(least time.Duration) *Meter {
	return &Meter{files: os.DirFS("/"), time: Time, over: least}
}

// readEvery is the default minimum measurement interval, and the minimum interval between reads of the quota.
const readEvery = time.Second

// Read returns how many CPUs the process has used since the last call, and how many it may use. Within the minimum
// interval it returns the previous result. Both are 0 on the first call, and on systems that do not report CPU time.
//
// The kernel throttles a cgroup that has used up its quota until the next period. Such a period counts as fully used
// even if some quota is left, because the kernel hands quota to CPUs in slices and does not get all of them back.
func (m *Meter) Read() (used, cpus float64) {
	if !counted || !m.last.at.IsZero() && time.Since(m.last.at) < cmp.Or(m.over, readEvery) {
		return m.used, m.cpus
	}
	now := reading{at: time.Now(), used: m.time(), quota: m.last.quota}
	if now.at.Sub(m.quotaAt) >= readEvery {
		now.quota, m.quotaAt = m.quota(now.at), now.at
	}
	now.throttled = m.throttled(now.quota.dir)
	last := m.last
	m.last = now
	span := now.at.Sub(last.at)
	if last.at.IsZero() {
		return 0, 0
	}
	cpus = float64(runtime.GOMAXPROCS(0))
	if now.quota.dir != "" {
		cpus = min(cpus, now.quota.cpus)
	}
	used = (now.used - last.used).Seconds() / span.Seconds()
	if now.quota == last.quota && now.throttled > last.throttled {
		stopped := time.Duration(now.throttled-last.throttled) * now.quota.period
		used = max(used, cpus*stopped.Seconds()/span.Seconds())
	}
	m.used, m.cpus = min(used, cpus), cpus
	return m.used, m.cpus
}

// searchEvery is how often a process with an unchanged quota looks for a tighter one. The search opens several files
// per level, which is a noticeable share of a small quota.
const searchEvery = 10 * time.Second

// quota returns the tightest limit among the process's cgroup and its ancestors.
func (m *Meter) quota(now time.Time) (tightest quota) {
	if q := m.last.quota; q.dir != "" && now.Sub(m.searchedAt) < searchEvery && m.quotaOf(q.dir) == q {
		return q
	}
	m.searchedAt = now
	for _, dir := range cgroup.Dirs(m.readFile, "cpu") {
		if q := m.quotaOf(dir); q.dir != "" && (tightest.dir == "" || q.cpus < tightest.cpus) {
			tightest = q
		}
	}
	return tightest
}

// quotaOf returns the limit of one cgroup, v2 or v1.
func (m *Meter) quotaOf(dir string) quota {
	f := strings.Fields(m.read(path.Join(dir, "cpu.max")))
	if len(f) != 2 {
		f = []string{
			strings.TrimSpace(m.read(path.Join(dir, "cpu.cfs_quota_us"))),
			strings.TrimSpace(m.read(path.Join(dir, "cpu.cfs_period_us"))),
		}
	}
	of, err := strconv.ParseFloat(f[0], 64) // "max" and -1 mean that there is no limit
	period, perr := strconv.ParseFloat(f[1], 64)
	if err != nil || perr != nil || of <= 0 || period <= 0 {
		return quota{}
	}
	return quota{dir: dir, cpus: of / period, period: time.Duration(period * float64(time.Microsecond))}
}

// throttled returns the number of periods in which a cgroup was throttled.
func (m *Meter) throttled(dir string) int64 {
	if dir == "" {
		return 0
	}
	for line := range strings.Lines(m.read(path.Join(dir, "cpu.stat"))) {
		if text, ok := strings.CutPrefix(line, "nr_throttled "); ok {
			n, _ := strconv.ParseInt(strings.TrimSpace(text), 10, 64) // the kernel writes numbers
			return n
		}
	}
	return 0
}

// read returns the text of a file, or nothing if there is none.
func (m *Meter) read(name string) string {
	text, err := m.readFile(name)
	if err != nil {
		return ""
	}
	return string(text)
}

func (m *Meter) readFile(name string) ([]byte, error) {
	return fs.ReadFile(m.files, strings.TrimPrefix(name, "/"))
}
