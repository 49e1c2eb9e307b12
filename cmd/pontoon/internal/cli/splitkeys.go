package cli

import "slices"

// Alphanumeric are the characters that most keys are made of.
const Alphanumeric = "0123456789abcdefghijklmnopqrstuvwxyz"

// SplitKeys returns the n-1 ascending keys that divide a prefix into n equal parts, if what follows the prefix is
// drawn evenly from the bytes of alphabet. It returns nil if the alphabet has fewer than two different bytes.
func SplitKeys(prefix []byte, alphabet string, n int) (keys [][]byte) {
	digits := slices.Compact(slices.Sorted(slices.Values([]byte(alphabet))))
	base := int64(len(digits))
	if base < 2 {
		return nil
	}
	// With 16 steps for each part, rounding makes no part more than 1/16 larger than another.
	steps := base
	for steps < 16*int64(n) {
		steps *= base
	}
	for i := 1; i < n; i++ {
		key := slices.Clone(prefix)
		for rest, unit := int64(i)*steps/int64(n), steps/base; rest > 0; unit /= base {
			key, rest = append(key, digits[rest/unit]), rest%unit
		}
		keys = append(keys, key)
	}
	return keys
}
