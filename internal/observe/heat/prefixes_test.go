package heat

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// reported samples writes on two nodes for two minutes, and returns the share of each reported prefix.
func reported(t *testing.T, within string, next func() string) map[string]float64 {
	t.Helper()
	req := &pontoonpb.HeatRequest{FromUnix: start, ToUnix: start + 2*minute, Rows: rowsMax}
	if within != "" {
		req.Key, req.RangeEnd = []byte(within), []byte(afterPrefix(within))
	}
	req, err := Complete(req, start+hour)
	if err != nil {
		t.Fatal(err)
	}
	var nodes []*pontoonpb.HeatNode
	for range 2 {
		var (
			ring    Ring
			sampler Sampler
		)
		for now := req.FromUnix; now < req.ToUnix; now += minute {
			for range 1000 {
				sampler.Note(Writes, 1, key(next()), 1, 0)
			}
			buckets := sampler.Fold([]Load{{Source: 1, Counts: Counts{1000}}})
			ring.Add(Column{From: now, To: now + minute, Buckets: buckets})
		}
		nodes = append(nodes, ring.Answer(req, 1<<20))
	}
	table := Merge(req, nodes)
	rows, total := weighRows(table, within)
	shares := map[string]float64{}
	for i, prefix := range Prefixes(table, within) {
		if !strings.HasPrefix(prefix, within) || !strings.HasPrefix(string(table.Rows[i].Start), prefix) {
			t.Fatalf("row %q within %q is reported as %q", table.Rows[i].Start, within, prefix)
		}
		if got := string(table.Rows[i].Prefix); got != prefix {
			t.Fatalf("row %q has the prefix %q, want %q", table.Rows[i].Start, got, prefix)
		}
		shares[prefix] += rows[i].heat / total
	}
	return shares
}

func randomText(rng *rand.Rand, alphabet string, n int) string {
	text := make([]byte, n)
	for i := range text {
		text[i] = alphabet[rng.IntN(len(alphabet))]
	}
	return string(text)
}

// idFormats are the ways in which applications end their keys.
var idFormats = map[string]func(*rand.Rand) string{
	"decimal":       func(rng *rand.Rand) string { return fmt.Sprint(1 + rng.IntN(1500)) },
	"padded":        func(rng *rand.Rand) string { return fmt.Sprintf("%08d", rng.IntN(2500)) },
	"with a field":  func(rng *rand.Rand) string { return fmt.Sprintf("%d:name", rng.IntN(1000)) },
	"hex":           func(rng *rand.Rand) string { return randomText(rng, "0123456789abcdef", 32) },
	"letters":       func(rng *rand.Rand) string { return randomText(rng, "abcdefghijklmnopqrstuvwxyz", 10) },
	"random bytes":  func(rng *rand.Rand) string { return string(binary.BigEndian.AppendUint64(nil, rng.Uint64())) },
	"big-endian":    func(rng *rand.Rand) string { return string(binary.BigEndian.AppendUint64(nil, rng.Uint64N(200_000))) },
	"little-endian": func(rng *rand.Rand) string { return string(binary.LittleEndian.AppendUint64(nil, rng.Uint64N(5000))) },
}

// TestHotPrefixes: whatever the separators and IDs are, the hot one of several prefixes is reported exactly, with
// its share, and nothing else looks hotter than it is.
func TestHotPrefixes(t *testing.T) {
	longtest.Skip(t)
	rng := random(t)
	for _, prefixes := range [][]string{
		{"/vol\xfdA", "/vol\xfdC", "/vol\xfdK"}, // JuiceFS
		{"/jfs/vol\xfdA", "/jfs/vol\xfdD", "/jfs/log\xfdA"},
		{"session:", "settings:", "user:"},
		{"com.example.v1.orders.", "com.example.v1.users.", "org.example."},
		{"order", "offer", "user"},
		{"\x01", "\x02", "\xf0"},
		{"/a/b/", "/a/c/", "flat-"},
	} {
		for format, id := range idFormats {
			for range longtest.Pick(1, 5) {
				hot, share := rng.IntN(len(prefixes)), 0.4+0.5*rng.Float64()
				got := reported(t, "", func() string {
					if rng.Float64() < share {
						return prefixes[hot] + id(rng)
					}
					return prefixes[(hot+1+rng.IntN(2))%len(prefixes)] + id(rng)
				})
				if math.Abs(got[prefixes[hot]]-share) > 0.06 {
					t.Errorf("%q with %s IDs has %.2f of the writes; reported: %s", prefixes[hot], format, share, describe(got))
				}
			}
		}
	}
}

func describe(shares map[string]float64) (text string) {
	for prefix, share := range shares {
		if share >= 0.01 {
			text += fmt.Sprintf("%q %.2f, ", prefix, share)
		}
	}
	return text
}

func TestPrefixesOfSpecialKeys(t *testing.T) {
	rng := random(t)
	// either returns keys of which 70% begin with hot. The others begin with cold, which has a verb for a number.
	either := func(hot, cold string, suffix int) func() string {
		return func() string {
			prefix := hot
			if rng.Float64() >= 0.7 {
				prefix = fmt.Sprintf(cold, rng.IntN(1000))
			}
			return prefix + randomText(rng, "abcdefghijklmnopqrstuvwxyz", suffix)
		}
	}
	for _, tc := range []struct {
		name, within, want string
		share              float64
		next               func() string
	}{
		{"one tenant of many", "", "tenant042|", 0.7, either("tenant042|", "tenant%03d|", 8)},
		{"one key", "", "lock7", 0.7, either("lock7", "job%d", 0)},
		{"a directory stays whole", "", "/pods/é/", 1, either("/pods/é/web-", "/pods/é/db%d-", 5)},
		{"unless it is asked for", "/pods/é/", "/pods/é/web-", 0.7, either("/pods/é/web-", "/pods/é/db%d-", 5)},
		{"hashes have no hot prefix", "", "", 1, func() string { return idFormats["hex"](rng) }},
		{"nor within a prefix", "k\x00", "k\x00", 1, func() string { return "k\x00" + idFormats["hex"](rng) }},
	} {
		if got := reported(t, tc.within, tc.next); math.Abs(got[tc.want]-tc.share) > 0.06 {
			t.Errorf("%s: reported %s want %q %.2f", tc.name, describe(got), tc.want, tc.share)
		}
	}
}
