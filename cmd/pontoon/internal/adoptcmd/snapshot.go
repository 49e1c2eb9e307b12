package adoptcmd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// snapshot serves the adopter's reads from a snapshot file. That is ordered by revision, so its values are copied to an
// unnamed temporary file, and its keys are indexed in memory as etcd does.
type snapshot struct {
	values  *os.File
	header  *pb.ResponseHeader
	keys    []string // sorted
	index   map[string]storedValue
	ttls    map[int64]int64
	leases  []etcdfile.Lease
	tenants []*pontoonpb.AuthTenant
	mask    int64 // renumbers the leases
}

type storedValue struct{ offset, size, created, modified, lease int64 }

func openSnapshot(ctx context.Context, path string, spec *adopt.Spec) (*snapshot, error) {
	in, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = in.Close() }()
	s := &snapshot{index: map[string]storedValue{}, ttls: map[int64]int64{}}
	if s.values, err = os.CreateTemp("", "pontoon-adopt-"); err != nil {
		return nil, err
	}
	_ = os.Remove(s.values.Name()) // where an open file cannot be removed, Close does it
	if err := s.load(ctx, in, spec); err != nil {
		_ = s.Close()
		return nil, fmt.Errorf("failed to read %s: %w", path, err)
	}
	return s, nil
}

func (s *snapshot) load(ctx context.Context, in *os.File, spec *adopt.Spec) error {
	size, err := in.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	file, err := etcdfile.Open(in, size)
	if errors.Is(err, etcdfile.ErrForeign) {
		return fmt.Errorf("%w: %s", err, etcdfile.ForeignRemedy)
	}
	if err != nil {
		return err
	}
	sum, err := etcdfile.ReadSum(in, size, func(int64) error { return ctx.Err() })
	if err != nil || !sum.Right {
		return cmp.Or(err, errors.New("its checksum is missing or wrong: expected a file from etcdctl snapshot save"))
	}
	content, err := file.Content()
	if err != nil {
		return err
	}
	// The checksum stands in for the cluster ID, so that an adoption cannot be resumed with another file.
	s.header = &pb.ResponseHeader{ClusterId: binary.BigEndian.Uint64(sum.SHA256[:]), Revision: int64(max(content.Last, content.Scheduled, 1))}
	s.leases, s.tenants = content.Leases, saved.Tenants(content.Auth)
	for _, l := range content.Leases {
		s.ttls[l.ID] = l.TTL
	}
	out, offset := bufio.NewWriter(s.values), int64(0)
	unfinished := map[string]error{} // by the key of an adoption's record, whose last version counts
	err = file.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) (err error) {
		if bytes.HasPrefix(kv.Key, []byte(adopt.RecordPrefix)) {
			unfinished[string(kv.Key)] = spec.CheckSourceRecord(&mvccpb.KeyValue{Key: kv.Key, Value: kv.Value})
		}
		if key := string(kv.Key); r.Tombstone {
			delete(s.index, key)
		} else if strings.HasPrefix(key, spec.Prefix) {
			s.index[key] = storedValue{offset, int64(len(kv.Value)), int64(kv.Create), int64(kv.Mod), kv.Lease}
			offset += int64(len(kv.Value))
			_, err = out.Write(kv.Value)
		}
		return cmp.Or(err, ctx.Err())
	})
	s.keys = slices.Sorted(maps.Keys(s.index))
	for _, key := range slices.Sorted(maps.Keys(unfinished)) {
		err = cmp.Or(err, unfinished[key])
	}
	return cmp.Or(err, out.Flush())
}

// view returns the snapshot with an adoption's lease IDs. They depend on its target, which may depend on the file's tenants.
func (s *snapshot) view(spec *adopt.Spec) *snapshot {
	v := *s
	if spec.From.NewLeaseIDs {
		sum := sha256.Sum256([]byte(spec.Name + " " + spec.As))
		v.mask = int64(binary.BigEndian.Uint64(sum[:]) >> 1)
	}
	return &v
}

// leaseID translates between the file's IDs and the adoption's, in both directions.
func (s *snapshot) leaseID(id int64) int64 {
	if id == 0 || id == s.mask { // 0 means no lease
		return id
	}
	return id ^ s.mask
}

func (s *snapshot) Close() error { return errors.Join(s.values.Close(), os.RemoveAll(s.values.Name())) }

var errSnapshot = status.Error(codes.Unimplemented, "a snapshot can only be read")

func (s *snapshot) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errSnapshot
}

func (s *snapshot) Invoke(_ context.Context, _ string, req, resp any, _ ...grpc.CallOption) (err error) {
	switch resp := resp.(type) {
	case *pb.RangeResponse:
		return s.read(req.(*pb.RangeRequest), resp)
	case *pb.TxnResponse:
		for _, op := range req.(*pb.TxnRequest).Success {
			r := &pb.RangeResponse{}
			err = cmp.Or(err, s.read(op.GetRequestRange(), r))
			resp.Responses = append(resp.Responses, &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: r}})
		}
	case *pb.LeaseTimeToLiveResponse:
		resp.GrantedTTL = s.ttls[s.leaseID(req.(*pb.LeaseTimeToLiveRequest).ID)]
	case *pb.LeaseLeasesResponse:
		for id := range s.ttls {
			resp.Leases = append(resp.Leases, &pb.LeaseStatus{ID: s.leaseID(id)})
		}
	case *pontoonpb.ListOwnedResponse:
		r := req.(*pontoonpb.ListOwnedRequest)
		for _, l := range s.leases {
			if r.After == 0 && l.Owner.Matches(r.Filter) { // all are on the first page
				resp.Leases = append(resp.Leases, &pontoonpb.OwnedLease{Id: s.leaseID(l.ID)})
			}
		}
	case *pontoonpb.TenantListResponse:
		for _, t := range s.tenants {
			resp.Tenants = append(resp.Tenants, &pontoonpb.TenantStatus{Tenant: t})
		}
	default:
		return errSnapshot
	}
	return err
}

// snapshotPageBytes ends a page early, whatever its limit.
const snapshotPageBytes = 8 << 20

func (s *snapshot) read(req *pb.RangeRequest, resp *pb.RangeResponse) error {
	resp.Header = s.header
	first, _ := slices.BinarySearch(s.keys, string(req.Key))
	end, total := cmp.Or(string(req.RangeEnd), string(req.Key)+"\x00"), int64(0)
	for i, key := range s.keys[first:] {
		if key >= end && end != "\x00" {
			break
		}
		if resp.More = req.Limit > 0 && int64(i) == req.Limit || total > snapshotPageBytes; resp.More {
			break
		}
		v := s.index[key]
		kv := &mvccpb.KeyValue{
			Key: []byte(key), Value: make([]byte, v.size), CreateRevision: v.created, ModRevision: v.modified, Lease: s.leaseID(v.lease),
		}
		if _, err := s.values.ReadAt(kv.Value, v.offset); err != nil {
			return err
		}
		resp.Kvs, total = append(resp.Kvs, kv), total+v.size
	}
	return nil
}
