package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/spf13/cobra"
)

func newSnapshotStatusCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:   "status FILE",
		Short: "Verify a snapshot file and show its hash, revision and size",
		Long: `Read an entire snapshot file and fail if it is corrupt. The values and JSON field names match those of
etcdutl snapshot status. It also prints the bump with which etcdutl passes all revisions that clients have seen.`,
		Example: `  pontoon snapshot status backup.db -o json`,
		Args:    cli.OneArg("the snapshot file"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.CheckOutput(); err != nil {
				return err
			}
			s, err := readStatus(cmd.Context(), args[0])
			if err != nil {
				return fmt.Errorf("failed to verify %s: %w", args[0], err)
			}
			if err := o.Write(cmd.OutOrStdout(), cmd.ErrOrStderr(), s); err != nil || !o.IsTable() {
				return err
			}
			bump := jump.Past(s.Revision, time.Now()) - s.Revision
			fmt.Fprintf(cmd.ErrOrStderr(), "To restore it with etcdutl now, pass --bump-revision %d --mark-compacted.\n", bump)
			return nil
		},
	}
	o.RegisterOutput(cmd)
	cmd.Flags().VarP(cmd.Flags().Lookup("write-out").Value, "format", "w", "") // etcdutl's shorthand
	cmd.Flags().Lookup("format").Hidden = true
	return cmd
}

type snapshotStatus struct {
	Hash     uint32 `json:"hash"`
	Revision int64  `json:"revision"`
	Keys     int    `json:"totalKey"`
	Size     int64  `json:"totalSize"`
	Version  string `json:"version"`
	summed   bool
	repeats  bool
}

// Print implements cli.Answer.
func (s *snapshotStatus) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"HASH", "REVISION", "KEYS", "SIZE", "VERSION"})
	t.Row(fmt.Sprintf("%x", s.Hash), s.Revision, s.Keys, humanize.Bytes(uint64(s.Size)), s.Version)
	return t.End()
}

// Warnings says if the values could not be verified, or if not every program can restore the file.
func (s *snapshotStatus) Warnings() (out []string) {
	if !s.summed {
		out = append(out, "the file has no checksum, so only its structure was verified; a restore needs --skip-hash-check")
	}
	if s.repeats {
		out = append(out, "the file repeats versions: this release can restore it, but etcd and Pontoon 0.7.0 cannot; "+
			"save a new snapshot")
	}
	return out
}

func readStatus(ctx context.Context, path string) (*snapshotStatus, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	db, err := etcdfile.Open(f, info.Size())
	if errors.Is(err, etcdfile.ErrForeign) {
		return nil, fmt.Errorf("%w: %s", err, etcdfile.ForeignRemedy)
	}
	if err != nil {
		return nil, err
	}
	sum, err := etcdfile.ReadSum(f, info.Size(), func(int64) error { return ctx.Err() })
	if err != nil {
		return nil, err
	}
	if sum.Saved && !sum.Right {
		return nil, errors.New("checksum mismatch; copy the file again, or take another snapshot")
	}
	content, err := db.Content()
	if err != nil {
		return nil, err
	}
	s := &snapshotStatus{Revision: int64(content.Last), Size: db.Size(), summed: sum.Saved}
	table := crc32.MakeTable(crc32.Castagnoli)
	for _, bucket := range db.Buckets() {
		s.Hash = crc32.Update(s.Hash, table, []byte(bucket))
		err := db.Records(bucket, func(key, value []byte) error {
			s.Hash = crc32.Update(crc32.Update(s.Hash, table, key), table, value)
			if bucket == "meta" && string(key) == "storageVersion" {
				s.Version = string(value)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	live := map[string]bool{}
	err = db.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		if r.Tombstone {
			delete(live, string(kv.Key))
		} else {
			live[string(kv.Key)] = true
		}
		return nil
	})
	s.Keys = len(live)
	s.repeats = db.Repeats()
	return s, err
}
