package migrate_test

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

const (
	clusterID = 0xc1
	etcdTerm  = 40 // above that of a new cluster
)

// machine has the directory and the addresses of one member. Its IDs are not those that flags would give it.
type machine struct {
	etcddir.Member
	Dir, Client string
}

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func machines(t *testing.T, n int) (out []*machine) {
	url := func() string {
		port, _, err := testport.Reserve()
		check(t, err)
		return fmt.Sprint("http://127.0.0.1:", port)
	}
	for i := range uint64(n) {
		m := etcddir.Member{ID: 0xa1 + i, Name: fmt.Sprint("n", i+1), PeerURLs: []string{url()}}
		out = append(out, &machine{m, t.TempDir(), url()})
	}
	return out
}

// history has one put for each key, from revision 2 on. The first stored are in the database, and the next logged
// in the WAL alone. A restored one looks as etcdutl leaves it. An ambiguous one ends with an entry that only etcd can apply.
type history struct {
	stored, logged, valueBytes int
	restored, ambiguous        bool
	settings                   map[string][]byte // as in a snapshot of Pontoon
}

func key(i int) []byte { return fmt.Appendf(nil, "key-%05d", i) }

func (h history) value(i int) []byte { return fmt.Appendf(nil, "%0*d", h.valueBytes, i) }

// write replaces the member/ of a machine.
func (h history) write(t *testing.T, m *machine, cluster []*machine) {
	p := etcddir.In(m.Dir, "")
	check(t, os.RemoveAll(p.Member), os.MkdirAll(filepath.Dir(p.DB()), 0o700), os.Mkdir(filepath.Join(p.Member, "wal"), 0o700))
	meta := etcdfile.Meta{Settings: h.settings}
	for _, m := range cluster {
		value, _ := json.Marshal(m.Member)
		meta.Members = append(meta.Members, etcdfile.Record{Key: fmt.Appendf(nil, "%x", m.ID), Value: value})
	}
	buckets := meta.Buckets()
	for _, b := range buckets {
		if b.Name == "meta" {
			b.Records[0].Value = binary.BigEndian.AppendUint64(nil, uint64(h.stored)) // consistent_index
		}
	}
	versions := func(add func(etcdfile.Revision, []byte) error) (err error) {
		for i := 0; i < h.stored && err == nil; i++ {
			rev := ids.Revision(i + 2)
			kv := etcdfile.KeyValue{Key: key(i), Value: h.value(i), Create: rev, Mod: rev, Version: 1}
			err = add(etcdfile.Revision{Main: rev}, kv.Append(nil))
		}
		return err
	}
	layout, err := etcdfile.Measure(buckets, func(add func(etcdfile.Revision, int) error) error {
		return versions(func(r etcdfile.Revision, record []byte) error { return add(r, len(record)) })
	})
	check(t, err)
	db, err := os.Create(p.DB())
	check(t, err)
	check(t, layout.Write(db, buckets, versions), db.Close(),
		os.WriteFile(filepath.Join(p.Member, "wal", "0000000000000000-0000000000000000.wal"), h.wal(m.ID), 0o600))
}

func (h history) wal(member uint64) (file []byte) {
	crc, table := uint32(0), crc32.MakeTable(crc32.Castagnoli)
	numbers := func(values ...uint64) (b []byte) {
		for i, v := range values {
			b = protowire.AppendVarint(protowire.AppendTag(b, protowire.Number(i+1), protowire.VarintType), v)
		}
		return b
	}
	add := func(kind uint64, data []byte) {
		crc = crc32.Update(crc, table, data)
		record := protowire.AppendBytes(protowire.AppendTag(numbers(kind, uint64(crc)), 3, protowire.BytesType), data)
		file = append(binary.LittleEndian.AppendUint64(file, uint64(len(record))), record...)
	}
	const metadata, entry, state, snapshot = 1, 2, 3, 5
	term := uint64(etcdTerm)
	if h.restored {
		term = 1
	}
	add(metadata, numbers(member, clusterID))
	add(snapshot, numbers(uint64(h.stored), term))
	for i := h.stored; i < h.stored+h.logged; i++ {
		r := &pb.InternalRaftRequest{Put: &pb.PutRequest{Key: key(i), Value: h.value(i)}}
		if h.ambiguous && i == h.stored+h.logged-1 {
			r = &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "u", Password: "not hashed"}}
		}
		put, _ := proto.Marshal(r)
		data, _ := proto.Marshal(&raftpb.Entry{Term: &term, Index: new(uint64(i + 1)), Data: put})
		add(entry, data)
	}
	add(state, numbers(term, 0, uint64(h.stored)))
	return file
}

// verify compares all keys of a node with the history.
func (h history) verify(t *testing.T, m *machine, got *pb.RangeResponse) {
	t.Helper()
	n := h.stored + h.logged
	if len(got.Kvs) != n || got.Header.Revision < int64(n+1) || got.Header.ClusterId != clusterID || got.Header.MemberId != m.ID {
		t.Fatalf("%s has %d keys, want %d; %v", m.Name, len(got.Kvs), n, got.Header)
	}
	for i, kv := range got.Kvs {
		if string(kv.Key) != string(key(i)) || string(kv.Value) != string(h.value(i)) || kv.ModRevision != int64(i+2) {
			t.Fatalf("%s: key %d is %s at revision %d", m.Name, i, kv.Key, kv.ModRevision)
		}
	}
}

// etcdFiles describes the content of member/.
func etcdFiles(t *testing.T, m *machine) (text string) {
	check(t, filepath.Walk(etcddir.In(m.Dir, "").Member, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		data, _ := os.ReadFile(path)
		text += fmt.Sprintf("%s %v %x\n", path, info.ModTime(), sha256.Sum256(data))
		return nil
	}))
	return text
}
