//go:build !linux

package rawio

func sendQueue(uintptr) int { return 0 }
