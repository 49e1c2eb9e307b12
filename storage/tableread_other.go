//go:build !linux

package storage

func readCached(uintptr, []byte, int64) (hit, supported bool) { return false, false }
