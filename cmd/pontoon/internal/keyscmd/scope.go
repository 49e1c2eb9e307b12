package keyscmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// scope is the keys that a command works on. With --tenant, the user names and sees them without the tenant's prefix,
// while requests have the full keys.
type scope struct {
	tenantFlag cli.TenantFlag
	prefix     []byte                // as the user names it
	tenant     *pontoonpb.AuthTenant // nil without --tenant
}

func (s *scope) register(cmd *cobra.Command) {
	s.tenantFlag.Register(cmd, "name and show keys as this tenant does (requires the root role)")
}

// parse reads the prefix, which is the first argument if there is one.
func (s *scope) parse(args []string) (err error) {
	if err := s.tenantFlag.Check(false); err != nil {
		return err
	}
	if len(args) > 0 {
		s.prefix, err = cli.ParseKey(args[0])
	}
	return err
}

// optionalPrefix checks the arguments of a command that defaults to all keys.
var optionalPrefix = cli.Expect(cobra.MaximumNArgs(1), "at most one argument: a key prefix")

// resolve looks up --tenant.
func (s *scope) resolve(ctx context.Context, c *cli.Conn, warnings io.Writer) error {
	if s.tenantFlag.Name == "" {
		c.WarnOfTenantName(ctx, warnings, string(s.prefix), "--tenant")
		return nil
	}
	found, err := lookup.One(ctx, c.GRPC, s.tenantFlag.Name)
	if status.Code(err) == codes.PermissionDenied {
		return errors.New("permission denied: --tenant requires the root role; a tenant's own users do not need the flag")
	}
	s.tenant = found.GetTenant()
	return err
}

// full returns the cluster's key for one that the user has named.
func (s *scope) full(key []byte) []byte { return slices.Concat(s.tenant.GetPrefix(), key) }

// visible is the inverse of full.
func (s *scope) visible(key []byte) []byte { return key[len(s.tenant.GetPrefix()):] }

func (s *scope) span() bulk.Span {
	span := bulk.Prefix(s.full(s.prefix))
	if len(s.prefix) == 0 {
		span.Start = s.full([]byte{0}) // a tenant's prefix itself would be its empty key, which it cannot see
	}
	return span
}

// fixRevision returns the revision that --revision selects for a read.
func (s *scope) fixRevision(ctx context.Context, c *cli.Conn, revision int64) (int64, error) {
	current, err := bulk.CurrentRevision(ctx, c.KV, s.span())
	switch {
	case err != nil:
		return 0, err
	case revision == 0:
		return current, nil
	case revision > current:
		return 0, futureError("revision", revision, current)
	case revision < s.tenant.GetStart():
		return 0, fmt.Errorf("revision %d predates tenant %s, which starts at %d: choose a later revision, or name the full "+
			"prefix instead of --tenant", revision, tenancy.Label(s.tenant), s.tenant.Start)
	}
	return revision, nil
}

func futureError(flag string, revision, current int64) error {
	return fmt.Errorf("invalid --%s %d: the cluster is only at revision %d", flag, revision, current)
}

// checkRevisionFlag rejects a revision that is set but not positive, as by a failed shell expression.
func checkRevisionFlag(cmd *cobra.Command, flag string, revision int64) error {
	if cmd.Flags().Changed(flag) && revision < 1 {
		return cli.Usagef("invalid --%s %d: expected a positive revision", flag, revision)
	}
	return nil
}

func isCompacted(err error) bool { return errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) }

// compactedText says that a revision is compacted, and which is the oldest that is not.
func (s *scope) compactedText(ctx context.Context, c *cli.Conn, revision int64) string {
	text := fmt.Sprintf("revision %d has been compacted", revision)
	if oldest := s.oldestRevision(ctx, c, revision); oldest > 0 {
		text += fmt.Sprintf(", and the oldest is %d", oldest)
	}
	return text
}

// oldestRevision returns 0 if it cannot find out. In the etcd API, only the refusal of a watch has that revision.
func (s *scope) oldestRevision(ctx context.Context, c *cli.Conn, compacted int64) int64 {
	ctx, cancel := context.WithTimeout(ctx, cli.WarningTimeout)
	defer cancel()
	stream, err := pb.NewWatchClient(c.GRPC).Watch(ctx)
	if err != nil {
		return 0
	}
	create := &pb.WatchCreateRequest{Key: s.span().Start, StartRevision: compacted}
	if stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) != nil {
		return 0
	}
	for {
		resp, err := stream.Recv()
		if err != nil || resp.Canceled {
			return resp.GetCompactRevision()
		}
	}
}

// explainRead adds the remedy to an error of a scan of one revision.
func (s *scope) explainRead(ctx context.Context, c *cli.Conn, revision int64, err error) error {
	if isCompacted(err) {
		return fmt.Errorf("%s: read a later one, or if compactions are faster than this command, use "+
			"pontoon snapshot save --prefix", s.compactedText(ctx, c, revision))
	}
	return s.explainDenial(err, "read")
}

// explainDenial replaces the usual remedy, which is to use the root role.
func (s *scope) explainDenial(err error, access string) error {
	if status.Code(err) != codes.PermissionDenied {
		return err
	}
	return fmt.Errorf("permission denied: the user needs a role that may %s all keys with the prefix %s; choose a longer "+
		"prefix or another --user", access, bulk.ShortKey(s.prefix))
}

// keyText returns a key for a table, in a form that commands accept. Ordinary keys need no quotes.
func keyText(key []byte) string {
	quoted := strconv.Quote(string(key))
	hasEscapes := len(quoted) != len(key)+len(`""`)
	if len(key) == 0 || hasEscapes || strings.Contains(quoted, " ") {
		return quoted
	}
	return string(key)
}

// rowsMax bounds the memory of a table.
const rowsMax = 10_000

func checkLimit(limit int) error {
	if limit < 1 || limit > rowsMax {
		return cli.Usagef("invalid --limit %d: expected 1 to %d", limit, rowsMax)
	}
	return nil
}
