package monitoring

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

var ranges = flag.Int("monitoring.ranges", 1000, "ranges of the node that TestScrape scrapes")

const (
	scrapeBytesMax = 1 << 20
	scrapeTimeMax  = 50 * time.Millisecond
)

// TestScrape: what a node exports does not grow with its ranges, and a scrape is small and quick.
func TestScrape(t *testing.T) {
	few, bytesOfFew, _ := scrape(t, 2)
	many, bytes, took := scrape(t, *ranges)
	t.Logf("%d ranges: %d lines, %d bytes, %v", *ranges, many, bytes, took)
	if many > few+few/20 {
		t.Errorf("%d lines with 2 ranges and %d with %d", few, many, *ranges)
	}
	if bytes > scrapeBytesMax {
		t.Errorf("a scrape has %d bytes; with 2 ranges it has %d", bytes, bytesOfFew)
	}
	if took > scrapeTimeMax {
		t.Errorf("a scrape takes %v", took)
	}
}

// scrape returns the size of /metrics of a node with some ranges, and the shortest time of several scrapes.
func scrape(t *testing.T, n int) (lines, bytes int, took time.Duration) {
	t.Helper()
	nodes := startCluster(t, 1, func(cfg *node.Config) {
		for i := range n - 1 {
			cfg.InitialSplits = append(cfg.InitialSplits, fmt.Appendf(nil, "%08d", i+1))
		}
	})
	took = time.Hour
	// Busy cores can only add time, so one quick scrape is proof enough. Other packages' tests may delay it for a while.
	for i, deadline := 0, time.Now().Add(30*time.Second); i < 10 || took > scrapeTimeMax && time.Now().Before(deadline); i++ {
		begun := time.Now()
		resp, err := http.Get("http://" + nodes[0].clients + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: %v", resp.Status, err)
		}
		took = min(took, time.Since(begun))
		lines, bytes = 0, len(text)
		for _, b := range text {
			if b == '\n' {
				lines++
			}
		}
	}
	return lines, bytes, took
}
