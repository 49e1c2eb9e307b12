package rangegroup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestEntryBytes compares the header of one entry of each kind. Logs hold such entries across upgrades, and
// replicas of another release apply them.
func TestEntryBytes(t *testing.T) {
	var b strings.Builder
	span := ids.Span{Start: []byte("a"), End: []byte("c")}
	deletes := []storage.SpanDelete{{At: 300, Op: 1, Limit: 9, Span: span, Lease: 5, Incarnation: 6}}
	for _, h := range []logentry.Header{
		{Kind: logentry.Writes, Resolved: 290, First: 300, Last: 302},
		{Kind: logentry.Floor, Last: 280},
		{Kind: logentry.Steps, Resolved: 290, First: 300, Last: 301, TxnFirst: 295, TxnLast: 296, Deletes: deletes},
		{Kind: logentry.LeaseSteps, Resolved: 290, Deletes: deletes},
	} {
		fmt.Fprintf(&b, "kind %d: %x\n", h.Kind, h.Append(nil))
	}
	fmt.Fprintf(&b, "change is kind %d, check kind %d\n", logentry.Change, logentry.Check)
	golden.Check(t, "entries.txt", b.String())
}
