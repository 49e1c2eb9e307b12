// Package quantity parses numbers with the units that Kubernetes uses for sizes.
package quantity

import (
	"math"
	"strconv"
	"strings"
	"unicode"
)

// Parse reads a non-negative number with an optional unit. Ki, Mi, Gi, Ti, Pi and Ei are powers of 1024, and k, M, G, T,
// P and E powers of 1000. A unit may end in B, and its case is ignored.
func Parse(text string) (value float64, ok bool) {
	text = strings.TrimSpace(text)
	number := strings.TrimRightFunc(text, unicode.IsLetter)
	unit := text[len(number):]
	value, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if err != nil || !(value >= 0) || math.IsInf(value, 0) {
		return 0, false
	}
	if unit == "m" { // a thousandth to Kubernetes, but a mebibyte to Docker
		return 0, false
	}
	if unit = strings.TrimSuffix(strings.ToLower(unit), "b"); unit == "" {
		return value, true
	}
	for i, prefix := range []string{"k", "m", "g", "t", "p", "e"} {
		switch unit {
		case prefix:
			return math.Round(value * math.Pow10(3*(i+1))), true // 8.2 times a million falls just short of an integer
		case prefix + "i":
			return math.Ldexp(value, 10*(i+1)), true
		}
	}
	return 0, false
}
