// Package fdlimit divides the process's file descriptors between connections and the storage engine. Both are limited,
// because an engine that gets no descriptor fails reads, and exits if it cannot create its next log file.
package fdlimit

const (
	reserveMin = 150     // as many as etcd reserves
	reserveMax = 6500    // enough for tablesMax
	tablesMax  = 4096    // each open table also takes memory
	limitMax   = 1 << 20 // if the system has no limit
)

// Shares are numbers of descriptors. What they leave is for logs, outgoing connections, files that are being written,
// and the few tables of the placement engine.
type Shares struct {
	Clients, Peers int64 // incoming connections
	Tables         int64 // the files that an engine keeps open for reads
}

// Get returns the shares of this process.
func Get() Shares { return divide(limit()) }

func divide(limit uint64) Shares {
	n := int64(min(limit, limitMax))
	reserve := min(max(reserveMin, n/4), reserveMax, n/2)
	return Shares{Clients: n - reserve, Peers: max(min(reserve/3, n/8), 1), Tables: min(max(n/12, 1), tablesMax)}
}
