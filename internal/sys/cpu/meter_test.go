package cpu

import (
	"math"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

// TestMeter: the control groups are those of machines and containers, by both versions.
func TestMeter(t *testing.T) {
	const (
		second = time.Second
		self   = "proc/self/cgroup"
		groups = "sys/fs/cgroup/"
	)
	version1 := func(dir, group, quota, period string) map[string]string {
		return map[string]string{
			self:                                "4:memory:/m\n1:cpu,cpuacct:" + group + "\n0::/\n",
			groups + dir + "/cpu.cfs_quota_us":  quota + "\n",
			groups + dir + "/cpu.cfs_period_us": period + "\n",
		}
	}
	for _, tc := range []struct {
		name       string
		files      map[string]string
		used       time.Duration // CPU time in a second
		throttled  string        // a file with statistics after that second
		want, cpus float64       // cpus 0: those of the machine
	}{
		{"no groups", nil, second / 4, "", 0.25, 0},
		{"no limit", map[string]string{
			self: "0::/a\n", groups + "a/cpu.max": "max 100000\n",
		}, second / 4, "", 0.25, 0},
		{"version 2", map[string]string{
			self: "0::/a/b\n", groups + "a/b/cpu.max": "10000 100000\n", groups + "a/cpu.max": "max 100000\n",
		}, second / 20, "", 0.05, 0.1},
		{"the group above is tighter", map[string]string{
			self: "0::/a/b\n", groups + "a/b/cpu.max": "90000 100000\n",
			groups + "a/cpu.max": "20000 100000\n",
		}, second / 20, "a/cpu.stat", 0.1, 0.2},
		{"version 1, beside 2", version1("cpu/a", "/a", "1000", "10000"), second / 20, "", 0.05, 0.1},
		{"a container that sees the machine's path", version1("cpu", "/docker/1234", "50000", "100000"),
			second, "", 0.5, 0.5},
		{"a path outside of the visible groups", map[string]string{
			self: "0::/../../x\n", groups + "cpu.max": "50000 100000\n",
		}, second / 10, "", 0.1, 0.5},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				files, used := fstest.MapFS{}, time.Hour
				for name, text := range tc.files {
					files[name] = &fstest.MapFile{Data: []byte(text)}
				}
				m := &Meter{files: files, time: func() time.Duration { return used }}
				if a, b := m.Read(); a != 0 || b != 0 {
					t.Errorf("the first reading is %v of %v", a, b)
				}
				time.Sleep(second)
				used += tc.used
				if tc.throttled != "" { // in half of the periods of 100 ms
					text := []byte("nr_periods 19\nnr_throttled 5\n")
					files[groups+tc.throttled] = &fstest.MapFile{Data: text}
				}
				got, cpus := m.Read()
				if math.Abs(got-tc.want) > 1e-9 || tc.cpus != 0 && cpus != tc.cpus {
					t.Errorf("%v of %v CPUs are used, not %v of %v", got, cpus, tc.want, tc.cpus)
				}
			})
		})
	}
}

func TestMeterFollowsItsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files := fstest.MapFS{"proc/self/cgroup": {Data: []byte("0::/a/b\n")}}
		m := &Meter{files: files, time: func() time.Duration { return 0 }}
		m.Read()
		for _, step := range []struct {
			group, limit string
			after        time.Duration
			want         float64
		}{{"a/b", "20", readEvery, 0.2}, {"a/b", "50", readEvery, 0.5}, {"a", "10", searchEvery, 0.1}, {"a", "max", readEvery, 0.5}} {
			files["sys/fs/cgroup/"+step.group+"/cpu.max"] = &fstest.MapFile{Data: []byte(step.limit + " 100")}
			time.Sleep(step.after)
			if _, cpus := m.Read(); cpus != step.want {
				t.Errorf("%+v: %v CPUs", step, cpus)
			}
		}
	})
}

// TestMeterOfThisProcess: a process that works uses a CPU.
func TestMeterOfThisProcess(t *testing.T) {
	if !counted {
		t.Skip("the CPU time of the process is not known on this system")
	}
	m := NewMeter()
	m.Read()
	m.last.at = m.last.at.Add(-readEvery)
	before, began := Time(), time.Now()
	for Time()-before < 50*time.Millisecond {
	}
	used, cpus := m.Read()
	if least := min(0.05/(readEvery+time.Since(began)).Seconds(), cpus) / 2; used < least || used > cpus {
		t.Errorf("%v of %v CPUs are used, at least %v are true", used, cpus, least)
	}
}
