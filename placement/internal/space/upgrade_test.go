package space

import "testing"

func TestMissingForReserve(t *testing.T) {
	const capacity, freeMin = 1000, 0.1 // short below 75, and full below 50, or until 55
	for name, c := range map[string]struct{ free, reserve, want uint64 }{
		"it fits":                        {300, 200, 0},
		"the disk would be short":        {300, 230, 5},
		"it exceeds the free space":      {300, 400, 175},
		"the disk is short already":      {70, 10, 0},
		"a short disk would be full":     {70, 30, 15},
		"a full disk needs no reserve":   {10, 0, 0},
		"a full disk needs some reserve": {10, 5, 50},
	} {
		if got := MissingForReserve(capacity, c.free, c.reserve, freeMin); got != c.want {
			t.Errorf("%s: %d bytes are missing, want %d", name, got, c.want)
		}
	}
}
