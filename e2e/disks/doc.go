// Package disks tests simulated clusters whose data is far larger than their caches, on modelled disks.
//
// Tests that call counted limit the disk reads per request, and run by default. Those that call measured check
// latency and throughput in virtual time, and need the replay runtime:
//
//	go run ./e2e/internal/simulate ./e2e/disks -tags=replay -v -run TestTarget -disks.keys=256000
//
// Caches and memtables scale with the data, but Pebble's levels do not, and CPU time is free.
package disks
