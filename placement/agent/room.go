package agent

// Room returns how much more data this node takes before it is full, within both disk and quota.
func (a *Agent) Room() int64 { return max(a.SizeLimit()-a.engine.DataBytes(), 0) }
