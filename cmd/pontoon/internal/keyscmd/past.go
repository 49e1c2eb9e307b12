package keyscmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// registerPast adds the flags that select a point in the history or in a backup.
func registerPast(cmd *cobra.Command, from *backupcmd.Origin, revisionFlag, byDefault string) {
	from.Register(cmd, revisionFlag, byDefault)
	cmd.Flags().StringVar(&from.Location, "from", "", "read the keys from this backup location instead of the cluster")
}

// openPast checks those flags, and opens the backups if they name some.
func openPast(cmd *cobra.Command, from *backupcmd.Origin) error {
	if err := from.Check(cmd); err != nil || !cmd.Flags().Changed("from") {
		return err
	}
	if from.Location == "" {
		return cli.Usagef(`invalid --from "": expected a backup location`)
	}
	return from.Open()
}

// resolveTime sets the revision that --at selects in the cluster's history, and prints it.
func resolveTime(ctx context.Context, c *cli.Conn, from *backupcmd.Origin, out io.Writer) error {
	if from.At == "" {
		return nil
	}
	requested, err := cli.ParseMoment(from.At, time.Now())
	if err != nil {
		return err
	}
	resp, err := c.RevisionAt(ctx, &pontoonpb.RevisionAtRequest{TimeUnixNano: requested.UnixNano()})
	if status.Code(err) == codes.NotFound {
		return fmt.Errorf("%s, or read a backup with --from LOCATION", cli.Plain(err))
	}
	if err != nil {
		return err
	}
	from.Revision = resp.Revision
	fmt.Fprintf(out, "Revision %d, which was current at %s.\n", resp.Revision, cli.TimeText(time.Unix(0, resp.TimeUnixNano)))
	return nil
}

// history returns the keys of a scan. Without force, it fails if an adoption has yet to complete some of them.
func history(ctx context.Context, c *cli.Conn, scan bulk.Scan, force bool) bulk.Source {
	if !force {
		ctx = gate.AsCopier(ctx)
	}
	return func(fn func(*mvccpb.KeyValue) error) error { return scan.Each(ctx, c.KV, fn) }
}

// checkRevision returns an error if a revision cannot be read, such as after a compaction.
func (s *scope) checkRevision(ctx context.Context, c *cli.Conn, revision int64) error {
	_, err := c.KV.Range(ctx, &pb.RangeRequest{Key: s.span().Start, Revision: revision, CountOnly: true})
	return err
}
