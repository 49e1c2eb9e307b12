// Package eventcopy separates events from the log entries that they came in. An applied event shares its key and value
// with its entry, so a small event that waits for a slow client would keep megabytes alive that nobody counts.
package eventcopy

// largeBytes is the size from which a value can be most of a log entry. A batch does not show all that its entry holds,
// such as the branch that a transaction did not take, so any smaller value is copied.
const largeBytes = 512 << 10

// Detach returns an event's key and value in a form that keeps little more memory alive than their size. batchBytes is the
// size of all values of the event's batch.
func Detach(key, value []byte, batchBytes int) (detachedKey, detachedValue []byte) {
	if len(value) >= largeBytes && 2*len(value) >= batchBytes {
		return key, value
	}
	data := make([]byte, 0, len(key)+len(value))
	data = append(data, key...)
	if len(value) == 0 {
		return data, nil // even an empty slice would keep its entry alive
	}
	data = append(data, value...)
	return data[:len(key):len(key)], data[len(key):]
}
