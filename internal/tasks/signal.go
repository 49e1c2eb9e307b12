package tasks

// Signal wakes the goroutine that receives from c, without blocking. If c has a capacity of 1, the signals that arrive
// while that goroutine is busy make it run once more.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
