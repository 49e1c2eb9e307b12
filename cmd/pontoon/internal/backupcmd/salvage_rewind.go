package backupcmd

import (
	"fmt"
	"io"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// printRewind says to which state the keys are rewound, and what may differ from it.
func printRewind(w io.Writer, r *salvage.Rewound) {
	fmt.Fprintf(w, "All keys are saved as they were at revision %d.\n", r.Revision)
	if r.Newest > r.Revision {
		fmt.Fprintf(w, "Later writes are dropped, because %s: %s, up to revision %d.\n",
			r.Cause(), humanize.Count(r.Dropped, "write"), r.Newest)
	} else {
		fmt.Fprintln(w, "No directory has a later write, but writes after the newest copy was taken may be missing.")
	}
	for _, caveat := range r.Caveats {
		fmt.Fprintf(w, "Warning: %s.\n", caveat)
	}
}

// leasesListed limits the recreated leases that are named.
const leasesListed = 20

// printUnversioned reports on leases and users, which have no history that could be rewound.
func printUnversioned(w io.Writer, s *backup.Snapshot, r *salvage.Rewound) {
	fmt.Fprintln(w, "The revision skips ahead and history is compacted, so that clients list again.")
	if n := len(r.Recreated); n > 0 {
		var names []string
		for _, id := range r.Recreated[:min(n, leasesListed)] {
			names = append(names, fmt.Sprintf("%016x", id))
		}
		if n > leasesListed {
			names = append(names, "…")
		}
		fmt.Fprintf(w, "Recreated %s that keys still need, with a TTL of 60 s where it is unknown: %s\n",
			humanize.Count(n, "lease"), strings.Join(names, ", "))
	}
	if text := UsersText(&s.Auth); text != "" {
		fmt.Fprintf(w, "%s: these are the newest in the directories, and may be older or newer than the keys\n", text)
	}
}
