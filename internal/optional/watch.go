package optional

import "github.com/pontoon-kv/pontoon/proto/ids"

// AppendSink is a rangegroup.FeedSink that takes a hint when its replica has appended an entry with a
// revision. Hints make claims arrive sooner.
type AppendSink interface{ Appended(ids.Revision) }
