package storage

import (
	"os"
	"regexp"
	"testing"
)

const checkedPebble = "v2.1.7"

// pebbleAssumptions are the behaviors that Pebble's API does not promise, so a change to them would still compile.
const pebbleAssumptions = `
read_error.go
  - Live tables and blob files are read only through FS.Open and File.ReadAt, and never beyond their size.
  - An error from FS.Open is returned, or is harmless. An error from ReadAt that wraps ErrCorruption counts as corruption.
  - Files with unknown suffixes are left alone.
damage.go
  - determineLeftTableBounds and determineRightTableBounds take a failed seek for the end of the table, and nothing else
    does. Once they check the error, delete checkEdges, seekEdges and the search for exciseTable.
  - DB.exciseTable, DB.runIngestFlush, DB.compactAndWrite and DB.collectTableStats have these names, and read on their
    own goroutines.
  - The DataCorruption callback runs on the reader's goroutine. The last two functions hold no lock then, so it may block.
  - It is not called for blob files and value blocks, whose errors contain "pebble: file N".
damage_locate.go
  - seekEdges reads the same blocks as exciseTable, and as the overlap check of an ingest.
  - Each read is one block with a masked CRC-32C, or the footer. checkTable lists all kinds of blocks.
  - A corrupt footer of a blob file causes a panic.
disk.go, events.go, reclaim_wal.go
  - Each flush takes the oldest of at most MemTableStopWritesThreshold+1 recycled WALs. ReuseForWrite may create a new file.
  - The directory changes only through the methods that disk overrides, so a frozen one keeps its MANIFEST and tables.
  - Failed flushes and compactions are retried at once. Logger.Fatalf need not return.
records.go, dir.go
  - The names of files, the chunks of the WAL and the MANIFEST, and the first tags of a MANIFEST record are unchanged.
blobs.go
  - TargetGarbageRatio 1 disables the rewriting of blob files. An iterator pins the files of DebugCurrentVersion.
tablefile.go
  - A table is created before its blob file, and synced after it. If that sync fails, Pebble deletes both.
  - After a failed write, a file is never used. Pebble closes it only if one more sync succeeds.
rewrite.go, tablesummary.go
  - The ValueSeparationPolicy of a compaction is read right after its CompactionBegin, and a depth of 0 makes it copy all values.
  - TableInfo has the field blobReferences. A new table ends at the key that SpanPolicyFunc returns.
  - A deletion of range keys is kept until it meets the last level. Excisions scale a reference's ValueSize, but not its
    EstimatedPhysicalSize.
uncached.go
  - The unexported fields exist. A new iterator has opened no table, and SetBounds keeps its level iterators and blob fetcher.
  - With ReadEnv.BufferPool, a read uses cached blocks but adds none. Closing the iterator releases all its buffers.
compactions.go, options.go
  - A refused compaction is not offered again. The Experimental options mean the same, and only the engine starts excisions.
writeset.go, progress.go
  - The encoding of a batch is unchanged: Raft logs contain it. Sequence numbers of synced writes never go back.
`

func TestPebbleVersion(t *testing.T) {
	// A replace directive is a second match.
	found := regexp.MustCompile(`github.com/cockroachdb/pebble\S* (\S+)`).FindAllSubmatch(must(os.ReadFile("../go.mod")), -1)
	if len(found) != 1 || string(found[0][1]) != checkedPebble {
		t.Errorf("go.mod no longer has Pebble %s. Check these assumptions in its source, run this package's long tests "+
			"and mutants, and then update checkedPebble:%s", checkedPebble, pebbleAssumptions)
	}
}
