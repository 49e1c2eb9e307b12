package participant

import (
	"testing"
	"time"
)

// TestLockAges holds a lock for a minute. Its age is known meanwhile, and forgotten soon after it has ended.
func TestLockAges(t *testing.T) {
	var a LockAges
	now := time.Now()
	if got := a.Oldest(now); got != 0 {
		t.Errorf("without locks: %v", got)
	}
	for age := lockDeadline; age < time.Minute; age += expiredRepeat {
		now = now.Add(expiredRepeat)
		a.report(now, age)
		a.report(now, lockDeadline) // of a younger lock
		if got := a.Oldest(now); got != age {
			t.Fatalf("a lock of %v: %v", age, got)
		}
	}
	if got := a.Oldest(now.Add(2 * lockAgeWindow)); got != 0 {
		t.Errorf("after its end: %v", got)
	}
}
