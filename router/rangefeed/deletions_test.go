package rangefeed

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/watch"
)

// TestClaimDuringDeletion: a deletion holds back its own keys, and the claim for the whole range, on which backups
// rely. Other keys wait only for undecided transactions.
func TestClaimDuringDeletion(t *testing.T) {
	deleted, undecided := ids.UserSpan([]byte("a"), []byte("b")), ids.UserSpan([]byte("x"), nil)
	rest, deletions := withoutDeletions(&rangeclient.Claimed{Claim: rangegroup.Claim{Revision: 9, Locked: []rangegroup.LockedSpan{
		{Span: deleted, CommitAfter: 3, Deleting: true}, {Span: undecided, CommitAfter: 7},
	}}})
	c := withDeletions(watch.Claim{Revision: rest.Claim.Safe()}, deletions)
	if c.Revision != 3 || c.Deleting.Final(deleted) != 3 || c.Deleting.Final(undecided) != 7 {
		t.Errorf("claims %d for the range, and %+v", c.Revision, c.Deleting)
	}
}
