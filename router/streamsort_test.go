package router_test

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestStreamWithTarget: a target without an order sorts each chunk, as in etcd. No key is left out or comes
// twice.
func TestStreamWithTarget(t *testing.T) {
	for _, splits := range [][]string{nil, {"b"}, {"C", "b", "bb", "c", "d"}} {
		testStreamWithTarget(t, splits)
	}
}

func testStreamWithTarget(t *testing.T, splits []string) {
	clienttest.Run(t, 1, splits, func(c *clienttest.Cluster) {
		n := c.Nodes[1]
		n.Put(t, "a", "3")
		n.Put(t, "b", "1")
		n.Put(t, "c", "2")
		for _, tc := range []struct {
			limit    int64
			keysOnly bool
			want     string
		}{
			{0, false, "bca"}, {2, false, "bc"},
			{1, false, "b"}, // a and b are sorted, and one of them is left out
			{0, true, "bca"}, {2, true, "bc"}, {1, true, "b"},
		} {
			chunks, err := n.Stream(&pb.RangeRequest{
				Key: []byte("a"), RangeEnd: []byte("z"), Limit: tc.limit, SortTarget: pb.RangeRequest_VALUE,
				KeysOnly: tc.keysOnly,
			})
			if err != nil {
				t.Fatal(err)
			}
			var keys []string
			for _, chunk := range chunks {
				for _, kv := range chunk.Kvs {
					keys = append(keys, string(kv.Key))
					if (len(kv.Value) == 0) != tc.keysOnly {
						t.Errorf("keys only: %v, but %s has the value %q", tc.keysOnly, kv.Key, kv.Value)
					}
				}
			}
			last := chunks[len(chunks)-1]
			if got := strings.Join(keys, ""); got != tc.want || last.Count != 3 {
				t.Errorf("%+v: %s of %d keys, want all 3 counted", tc, got, last.Count)
			}
		}
		for i := range 100 {
			key := string(rune('A'+i%26)) + string(rune('a'+i/26))
			n.Put(t, key, string(rune('z'-i%26)))
		}
		chunks, err := n.Stream(&pb.RangeRequest{
			Key: []byte("A"), RangeEnd: []byte("a"), SortTarget: pb.RangeRequest_VALUE,
		})
		seen := map[string]bool{}
		for _, chunk := range chunks {
			for i, kv := range chunk.Kvs {
				seen[string(kv.Key)] = true
				if i > 0 && string(kv.Value) < string(chunk.Kvs[i-1].Value) {
					t.Errorf("%s comes after %s", kv.Value, chunk.Kvs[i-1].Value)
				}
			}
		}
		if err != nil || len(seen) != 100 || len(chunks) < 2 {
			t.Errorf("%d of 100 keys in %d chunks, %v", len(seen), len(chunks), err)
		}
	})
}
