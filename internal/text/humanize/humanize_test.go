package humanize

import (
	"testing"
	"time"
)

func TestFormats(t *testing.T) {
	for _, tc := range [][2]string{
		{Bytes(0), "0 B"}, {Bytes(1023), "1023 B"}, {Bytes(1536), "1.5 KiB"}, {Bytes(21 << 29), "10.5 GiB"},
		{Bytes(1 << 63), "8192.0 PiB"},
		{Count(0, "key"), "0 keys"}, {Count(1, "key"), "1 key"}, {Count(1200, "old file"), "1200 old files"},
		{GroupedCount(1, "range"), "1 range"}, {GroupedCount(1234567, "range"), "1,234,567 ranges"},
		{Rate(0), "0"}, {Rate(0.01), "<0.1"}, {Rate(2.54), "2.5"}, {Rate(9.97), "10"}, {Rate(1200), "1200"},
		{PerSecond(0), "0/s"}, {PerSecond(2.54), "2.5/s"}, {PerSecond(1199.6), "1,200/s"},
		{Duration(1500 * time.Microsecond), "2ms"}, {Duration(90 * time.Second), "90s"},
		{Duration(200500 * time.Millisecond), "3m20s"}, {Duration(5 * time.Minute), "5m"},
		{Duration(15*time.Minute + time.Second), "15m"}, {Duration(47 * time.Hour), "47h"},
		{Duration(50 * time.Hour), "2d"},
		{Latency(400 * time.Microsecond), "0.4ms"}, {Latency(12 * time.Millisecond), "12ms"},
		{Latency(999600 * time.Microsecond), "1.0s"}, {Latency(42 * time.Second), "42s"},
	} {
		if tc[0] != tc[1] {
			t.Errorf("got %q, want %q", tc[0], tc[1])
		}
	}
}
