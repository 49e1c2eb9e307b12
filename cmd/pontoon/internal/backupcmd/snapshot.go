package backupcmd

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newSnapshotCommand(restore *cobra.Command) *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "snapshot",
		Short: "Save, verify and restore snapshot files",
		Example: `  pontoon snapshot save backup.db
  pontoon snapshot status backup.db
  pontoon snapshot restore backup.db --data-dir /var/lib/pontoon`,
	}, newSnapshotSaveCommand(), newSnapshotStatusCommand(), restore)
}

func newSnapshotSaveCommand() *cobra.Command {
	o := saveOptions{}
	var rate string
	var result cli.Result
	cmd := &cobra.Command{
		Use:   "save FILE",
		Short: "Save a consistent snapshot of all keys and their history",
		Long: `Save a snapshot in the format of etcdctl snapshot save, which etcd and etcdutl can also read.

With --tenant, --prefix or --namespace, the file has only those keys and their leases, and no users or roles.
Restore it with etcdutl, or copy it into a running cluster with pontoon adopt start --from-snapshot.

The download resumes automatically after a connection failure. If the command is interrupted, run it again with
the same FILE within ten minutes to resume.`,
		Example: `  pontoon snapshot save backup.db
  pontoon snapshot save backup.db --rate 20MiB     # limit to 20 MiB/s
  pontoon snapshot save blue.db --tenant blue`,
		Args: cli.OneArg("the snapshot file to write"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			o.path = args[0]
			if o.scope, err = parseScope(cmd); err != nil {
				return err
			}
			if rate != "" {
				n, err := cli.ParseSize(rate)
				if err != nil {
					return cli.Usagef("--rate: %w", err)
				}
				o.rate = int64(n)
			}
			o.progress = cli.NewProgress(cmd.ErrOrStderr())
			if err := o.save(cmd.Context()); err != nil {
				return err
			}
			result.Set("file", o.path)
			result.Set("revision", o.revision)
			result.Set("bytes", o.size)
			size := humanize.Bytes(uint64(o.size))
			fmt.Fprintf(cmd.OutOrStdout(), "%s: revision %d, %s\n", o.path, o.revision, size)
			printContents(cmd, o.scope, o.contents)
			return nil
		},
	}
	o.admin.RegisterConnection(cmd.Flags())
	result.Register(cmd)
	cli.AcceptYes(cmd)
	cmd.Flags().StringVar(&o.tenant, "tenant", "", "save only this tenant, with its keys as it sees them")
	cmd.Flags().String("prefix", "", "save only the keys with this prefix, and their leases")
	cmd.Flags().String("namespace", "", "like --prefix, but remove the prefix from the keys")
	cmd.Flags().StringVar(&rate, "rate", "", "maximum download rate per second, such as 20MiB (default: no limit)")
	return cmd
}

// saveOptions holds the flags and the progress of `snapshot save`.
type saveOptions struct {
	admin    cli.ConnOptions
	path     string
	scope    backup.Scope
	tenant   string
	record   *pontoonpb.AuthTenant // of tenant, from before the snapshot
	rate     int64
	progress cli.Progress

	id       uint64 // of the snapshot; 0: unknown
	revision int64
	size     int64
	contents *pontoonpb.SnapshotContents
	got      int64
	gotAt    time.Time // of the last data, or of the command's start
	// noQuorum says that a node has reported the loss of quorum. stale then accepts a node's own replicas.
	noQuorum, stale bool
	part            *os.File // the partial download; its name includes the snapshot's ID
}

// save writes the snapshot beside its path, checks it, and renames it. Only the node that made a snapshot can
// go on with it, so each endpoint is asked alone.
func (o *saveOptions) save(ctx context.Context) error {
	switch info, err := os.Stat(o.path); {
	case err != nil:
	case info.IsDir():
		return fmt.Errorf("%s is a directory: specify a file path", o.path)
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file: choose another path", o.path)
	}
	defer o.progress.End()
	defer func() {
		if o.part != nil {
			_ = o.part.Close()
		}
	}()
	if err := o.findPart(); err != nil {
		return err
	}
	if err := o.admin.FromEnv(cli.ReadEnviron(os.Environ())); err != nil {
		return err
	}
	if err := o.admin.PinCluster(ctx); err != nil {
		return err
	}
	if err := o.checkTenant(ctx); err != nil {
		return err
	}
	if o.tenant == "" && tenancy.ValidName(o.scope.Prefix) {
		_ = o.admin.WithConn(ctx, func(ctx context.Context, c *cli.Conn) error { // the download reports a failure to connect
			c.WarnOfTenantName(ctx, o.progress.Out, o.scope.Prefix, "--tenant")
			return nil
		})
	}
	endpoints := slices.Clone(o.admin.Endpoints)
	o.gotAt = time.Now()
	for heard := time.Now(); ; clock.Sleep(ctx, cli.AskLater) {
		var failures []error
		var without []string // nodes that do not have the snapshot
		for i, e := range endpoints {
			before := o.got
			err := o.receiveFrom(ctx, e)
			var gone *snapshotGoneError
			var unavailable *cli.UnavailableError
			switch {
			case err == nil:
				o.admin.Endpoints = endpoints
				if err := o.checkTenant(ctx); err != nil {
					return errors.Join(err, o.startAnew())
				}
				return o.finish()
			case errors.As(err, &gone):
				without = append(without, e)
			case ctx.Err() != nil || !errors.As(err, &unavailable):
				return err
			}
			failures = append(failures, err)
			if o.got > before {
				endpoints[0], endpoints[i], heard = e, endpoints[0], time.Now() // ask it first from now on
				without = nil                                                   // and once more before giving it up
				break
			}
		}
		switch {
		case len(without) == len(endpoints), len(without) > 0 && time.Since(o.gotAt) > resumeWait:
			fmt.Fprintln(o.progress.Out, "the interrupted snapshot is no longer on any reachable node: starting a new one")
			if err := o.startAnew(); err != nil {
				return err
			}
			silent := slices.DeleteFunc(endpoints, func(e string) bool { return slices.Contains(without, e) })
			endpoints = append(without, silent...) // a frozen node would cost another timeout
		case o.id == 0 && o.noQuorum && !o.stale && o.scope.Prefix == "":
			fmt.Fprintln(o.progress.Out, "warning: quorum is lost; saving one node's replicas, which may lack the latest writes; "+
				"that node logs any writes that it drops to keep transactions whole")
			o.stale = true
		case o.id == 0 || time.Since(heard) > cli.DeafFor:
			return fmt.Errorf("failed to save a snapshot: %w", errors.Join(failures...))
		}
	}
}

// checkTenant looks up --tenant. The request names only a prefix, so a second call after the download verifies that the
// snapshot is not a predecessor's or a successor's.
func (o *saveOptions) checkTenant(ctx context.Context) error {
	if o.tenant == "" {
		return nil
	}
	return o.admin.WithConn(ctx, func(ctx context.Context, c *cli.Conn) error {
		switch s, err := lookup.One(ctx, c.GRPC, o.tenant); {
		case err != nil:
			return err
		case o.record == nil:
			o.record, o.scope = s.Tenant, backup.Scope{Prefix: string(s.Tenant.Prefix), Namespace: true}
		case !tenancy.Same(o.record, s.Tenant) || o.revision < s.Tenant.Start:
			return fmt.Errorf("tenant %s was replaced during the snapshot: save it again", o.tenant)
		}
		return nil
	})
}

// resumeWait is how long the node that has a snapshot may be away while other nodes answer.
const resumeWait = 20 * time.Second

// snapshotGoneError says that a node does not have the snapshot that is to be resumed.
type snapshotGoneError struct{ error }

// receiveFrom is receive for one endpoint. After a *cli.UnavailableError, the download can be resumed.
func (o *saveOptions) receiveFrom(ctx context.Context, endpoint string) error {
	o.admin.Endpoints = []string{endpoint}
	var cause error
	err := o.admin.WithConn(ctx, func(ctx context.Context, c *cli.Conn) error {
		cause = o.receive(ctx, c)
		return cause
	})
	if status.Code(cause) != codes.Unavailable || ctx.Err() != nil {
		return err
	}
	if starting, ok := errors.AsType[*cli.StartingError](err); ok {
		err = fmt.Errorf("%s: %s; if quorum is lost, stop it and run pontoon salvage on its data directory", endpoint, starting.Problem)
	}
	return &cli.UnavailableError{Err: err}
}

// receive gets as much of the snapshot as the connection allows.
func (o *saveOptions) receive(ctx context.Context, a *cli.Conn) error {
	// A node responds several times a second, even while the snapshot waits for its turn. A node that is starting
	// accepts the connection, and never responds. Later messages may be far apart, so a node that freezes then is left to
	// the connection's pings.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	errSilent := status.Errorf(codes.Unavailable, "no response within %v (--command-timeout)", o.admin.Timeout)
	firstResponse := time.AfterFunc(o.admin.Timeout, func() { cancel(errSilent) })
	defer firstResponse.Stop()

	stream, err := a.SnapshotSave(ctx, &pontoonpb.SnapshotSaveRequest{
		Resume: o.id, Offset: o.got, BytesPerSecond: o.rate, AllowStale: o.stale,
		Prefix: []byte(o.scope.Prefix), Namespace: o.scope.Namespace,
	})
	for err == nil {
		var m *pontoonpb.SnapshotSaveResponse
		if m, err = stream.Recv(); err == nil {
			firstResponse.Stop()
			err = o.take(m)
		}
	}
	o.noQuorum = o.noQuorum || backup.NoQuorum(err)
	switch code := status.Code(err); {
	case errors.Is(err, io.EOF):
		return nil
	case errors.Is(context.Cause(ctx), errSilent):
		return errSilent
	case code == codes.FailedPrecondition && o.id != 0:
		return &snapshotGoneError{err}
	case code == codes.InvalidArgument:
		return errors.New(cli.Plain(err))
	}
	return err
}

func (o *saveOptions) take(m *pontoonpb.SnapshotSaveResponse) error {
	switch {
	case m.Id != 0 && m.Contents == nil && o.scope.Prefix != "":
		return errors.New("this node would save all tenants, because it runs release 0.4.0 or older: pass an upgraded one in --endpoints")
	case m.Id != 0:
		o.revision, o.size, o.contents = m.Revision, m.Size, m.Contents
		if o.id == m.Id {
			return nil
		}
		o.id = m.Id
		name := fmt.Sprintf("%s.%x.part", o.path, o.id)
		f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
		if err != nil {
			return err
		}
		o.part = f
	case len(m.Data) > 0:
		n, err := o.part.Write(m.Data)
		if o.got += int64(n); err != nil {
			return err
		}
		o.gotAt = time.Now()
		got, size := humanize.Bytes(uint64(o.got)), humanize.Bytes(uint64(o.size))
		text := fmt.Sprintf("revision %d: %s of %s", o.revision, got, size)
		stage := cli.Stage{Share: float64(o.got) / float64(o.size), Text: text, Done: o.got == o.size}
		if stage.Done || stage.Share < 0.99 { // the message before the checksum would be rounded to 100%, too
			o.progress.Tell(stage)
		}
	case m.Waiting != "":
		o.progress.Tell(cli.Stage{Text: "waiting: " + m.Waiting, Open: true, Done: true})
	case m.ReadBytes > 0:
		o.progress.Tell(cli.Stage{Text: "reading ranges: " + humanize.Bytes(uint64(m.ReadBytes))})
	}
	return nil
}

// findPart opens the partial download (PATH.ID.part) of an earlier run, if any, and sets id and got so that the
// download resumes.
func (o *saveOptions) findPart() error {
	dir, file := filepath.Split(o.path)
	entries, err := os.ReadDir(cmp.Or(dir, "."))
	if err != nil {
		return err
	}
	for _, e := range entries {
		name, ours := strings.CutPrefix(e.Name(), file+".")
		name, part := strings.CutSuffix(name, ".part")
		id, err := strconv.ParseUint(name, 16, 64)
		if !ours || !part || err != nil {
			continue
		}
		if o.part, err = os.OpenFile(filepath.Join(dir, e.Name()), os.O_RDWR, 0o600); err != nil {
			return err
		}
		o.id = id
		o.got, err = o.part.Seek(0, io.SeekEnd)
		return err
	}
	return nil
}

// startAnew forgets a snapshot that cannot be completed.
func (o *saveOptions) startAnew() error {
	name := o.part.Name()
	err := errors.Join(o.part.Close(), os.Remove(name))
	o.id, o.got, o.part = 0, 0, nil
	return err
}

// finish checks the checksum at the end of the file, and gives the file its name.
func (o *saveOptions) finish() error {
	if o.part == nil || o.got != o.size || o.size < sha256.Size {
		return fmt.Errorf("the snapshot ended after %d of %d bytes", o.got, o.size)
	}
	sum, want := sha256.New(), make([]byte, sha256.Size)
	if _, err := io.Copy(sum, io.NewSectionReader(o.part, 0, o.size-sha256.Size)); err != nil {
		return err
	}
	if _, err := o.part.ReadAt(want, o.size-sha256.Size); err != nil {
		return err
	}
	name := o.part.Name()
	if !bytes.Equal(sum.Sum(nil), want) {
		return errors.Join(fmt.Errorf("%s was corrupted in transit: save the snapshot again", name), os.Remove(name))
	}
	if err := errors.Join(o.part.Sync(), o.part.Close()); err != nil {
		return err
	}
	o.part = nil
	return os.Rename(name, o.path)
}

// UsersText counts users and roles; "": there are none.
func UsersText(a *etcdfile.Auth) string {
	if len(a.Users)+len(a.Roles) == 0 {
		return ""
	}
	users := humanize.Count(len(a.Users)+len(a.Namespaced), "user")
	if n := len(a.Namespaces()); n > 0 {
		users += ", " + humanize.Count(n, "tenant")
	}
	return users + " and " + humanize.Count(len(a.Roles), "role")
}
