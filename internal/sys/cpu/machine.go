package cpu

import (
	"io/fs"
	"os"
	"strconv"
	"strings"
)

// Machine measures how busy the whole machine is, with all its processes. It is not for concurrent use.
type Machine struct {
	files      fs.FS
	idle, last uint64 // ticks at the last reading
}

// NewMachine returns a meter for this machine.
func NewMachine() *Machine { return &Machine{files: os.DirFS("/")} }

// Busy returns the share of CPU time that was not idle since the last call, or 0 if it is unknown.
func (m *Machine) Busy() float64 {
	text, _ := fs.ReadFile(m.files, "proc/stat")
	line, _, _ := strings.Cut(string(text), "\n")
	// cpu user nice system idle iowait irq softirq steal; the guest times that follow are part of user and nice.
	fields := strings.Fields(line)
	if len(fields) < 9 {
		return 0
	}
	var idle, all uint64
	for i, field := range fields[1:9] {
		ticks, _ := strconv.ParseUint(field, 10, 64)
		if all += ticks; i == 3 || i == 4 {
			idle += ticks
		}
	}
	before := *m
	m.idle, m.last = idle, all
	if before.last == 0 || all <= before.last || idle < before.idle {
		return 0
	}
	return max(0, 1-float64(idle-before.idle)/float64(all-before.last))
}
