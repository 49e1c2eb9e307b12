package quantity

import "testing"

func TestParse(t *testing.T) {
	for text, want := range map[string]float64{
		"0": 0, "0.5": 0.5, "010": 10, "129e6": 129e6, "1E3": 1000, "512B": 512,
		"64MiB": 64 << 20, " 1.5 GiB ": 3 << 29, "10Gi": 10 << 30, "10gib": 10 << 30, "1Ki": 1024, "2Ti": 2 << 40, "1Ei": 1 << 60,
		"1k": 1000, "8.2M": 8_200_000, "5mb": 5e6, "10G": 1e10, "10gb": 1e10, "1P": 1e15, "1E": 1e18,
	} {
		if got, ok := Parse(text); !ok || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, ok, want)
		}
	}
	for _, text := range []string{"", "Gi", "-1Gi", "400m", "1i", "1iB", "1GiBB", "1MiKi", "1,5G", "5x", "NaN", "Inf", "1e999", "NaN Gi", "Inf B"} {
		if got, ok := Parse(text); ok {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}
