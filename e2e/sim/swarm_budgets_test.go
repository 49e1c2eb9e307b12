package sim

import "github.com/pontoon-kv/pontoon/internal/threshold"

// setTinyBudgets leaves room for a few events in a stream's queue and in its transport. So watchers fall behind, wait for
// memory, and take the overdraft. The feature "small-buffers" does the same to the backlogs.
func setTinyBudgets(seed uint64) {
	threshold.Set("budget.smallResponse", 200)
	sendingBytes := 4000
	if seed%2 == 1 {
		sendingBytes = 0 // one large response at a time; the clients read too fast to wait often otherwise
	}
	threshold.Set("budget.sendingBytes", sendingBytes)
	threshold.Set("watch.streamBytes", 4000)
	threshold.Set("watch.responseBytes", 1000)
	threshold.Set("watch.ringEvents", 4)
	threshold.Set("watch.backlogScanMax", 8)
}
