package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Until its cut, an adoption's copy may lack keys. Only a restore of the whole cluster keeps its prefix closed, so no
// other restore may take keys from it.

// checkExportedAdoptions returns an error if a file of a prefix would have keys of an unfinished adoption.
func checkExportedAdoptions(ctx context.Context, a *archive.Archive, p *archive.Point, prefix string) error {
	then, err := unfinishedAt(ctx, a, p)
	if err != nil {
		return err
	}
	if name := overlapping(then, prefix); name != "" {
		return unfinishedError(name, p)
	}
	return nil
}

// checkRestoredAdoptions returns an error if a restore in place concerns an adoption that was unfinished at the point, or
// is now. One of all keys concerns only those whose keys it would change.
func checkRestoredAdoptions(ctx context.Context, c *cli.Conn, a *archive.Archive, p *archive.Point, prefix string, changes *bulk.Changes) error {
	concerned := func(adoptions map[string][]gate.Span) (name string, _ error) {
		if prefix != "" || len(adoptions) == 0 {
			return overlapping(adoptions, prefix), nil
		}
		err := changes.Each(func(key []byte, _ bool) {
			for adoption, spans := range adoptions {
				if slices.ContainsFunc(spans, func(s gate.Span) bool { return s.Contains(key) }) {
					name = max(name, adoption)
				}
			}
		})
		return name, err
	}
	then, err := unfinishedAt(ctx, a, p)
	if err != nil {
		return err
	}
	switch name, err := concerned(then); {
	case err != nil:
		return err
	case name != "":
		return unfinishedError(name, p)
	}
	now, err := unfinishedNow(ctx, c)
	if err != nil {
		return err
	}
	name, err := concerned(now)
	if name != "" {
		return fmt.Errorf("some of these keys are being adopted: choose another prefix, finish that, or run pontoon adopt abort %s", name)
	}
	return err
}

func unfinishedError(name string, p *archive.Point) error {
	return fmt.Errorf("the adoption %s was not cut at revision %d, so its keys may be incomplete: choose a point in time after the cut "+
		"or another prefix, or restore the whole cluster and cut it there", name, p.Revision)
}

// overlapping returns the first adoption that has keys with a prefix, or "".
func overlapping(adoptions map[string][]gate.Span, prefix string) string {
	for _, name := range slices.Sorted(maps.Keys(adoptions)) {
		if slices.ContainsFunc(adoptions[name], gate.Prefix(prefix).Overlaps) {
			return name
		}
	}
	return ""
}

// unfinishedNow finds none without the permission to read settings. The cluster then rejects the first such write.
func unfinishedNow(ctx context.Context, c *cli.Conn) (map[string][]gate.Span, error) {
	resp, err := pontoonpb.NewAdminClient(c.GRPC).Settings(ctx, &pontoonpb.SettingsRequest{Linearizable: true})
	if code := status.Code(err); code == codes.PermissionDenied || code == codes.Unimplemented {
		return nil, nil
	}
	return gate.Adoptions(cli.ValuesOf(resp)), err
}

// unfinishedAt returns the keys of the adoptions that were not cut at a point, by name. Their records are exact. If the
// backups have lost those, the settings of the nearest backup stand in, so that the loss does not block other restores.
func unfinishedAt(ctx context.Context, a *archive.Archive, p *archive.Point) (map[string][]gate.Span, error) {
	settings, recordsErr := closedByRecords(ctx, a, p.Revision)
	if recordsErr == nil {
		return gate.Adoptions(settings), nil
	}
	settings, _, err := a.SettingsAt(ctx, p)
	if err != nil {
		return nil, fmt.Errorf("failed to check for unfinished adoptions: %w; choose another point in time", errors.Join(recordsErr, err))
	}
	return gate.Adoptions(settings), nil
}

func closedByRecords(ctx context.Context, a *archive.Archive, at ids.Revision) (map[string][]byte, error) {
	span := backup.Scope{Prefix: adopt.RecordPrefix}.Span()
	p, err := a.Point(ctx, span, at)
	if err != nil {
		return nil, err
	}
	if p.Gaps.Overlaps(span) {
		return nil, errors.New("the backup lacks their records")
	}
	settings := map[string][]byte{}
	err = a.History(ctx, p, span, p.Revision, func(ev *kvevent.Event) bool {
		key := ids.EtcdKey(ev.Key)
		r, err := adopt.DecodeRecord(&mvccpb.KeyValue{Key: key, Value: ev.Value}) // a deletion has no value
		if err == nil && strings.TrimPrefix(string(key), adopt.RecordPrefix) == r.Name && !r.Phase.IsCut() {
			name, value := r.ClosedSetting()
			settings[name] = value
		}
		return true
	})
	return settings, err
}
