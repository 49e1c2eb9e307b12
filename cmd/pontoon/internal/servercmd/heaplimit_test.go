//go:build linux

package servercmd

import (
	"syscall"
	"testing"
)

// TestMeasureResident: memory that Go does not manage is noticed.
func TestMeasureResident(t *testing.T) {
	const bytes = 128 << 20
	before := measureResident()
	data, err := syscall.Mmap(-1, 0, bytes, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON|syscall.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Munmap(data) }()
	if after := measureResident(); before.Binary == 0 || after.Native < before.Native+bytes/4 {
		t.Errorf("measured %+v, and %+v after mapping %d bytes", before, after, bytes)
	}
}
