package api

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestKeys(t *testing.T) {
	bubble(t, 3, []string{"/registry/pods/default/m", "b"}, func(c *fakeCluster) {
		n := c.nodes[1]
		for _, key := range []string{
			"/registry/pods/default/a", "/registry/pods/default/x", "/registry/pods/kube-system/a",
			"/registry/pods", "/registry/pods/",
			"/registry/secrets/default/a", "b", "b/c", "b/c/d", "b//c", "ba\xff/1", "\xff\xff",
		} {
			n.put(t, key, "value")
		}
		for _, tc := range []struct{ prefix, want string }{
			{"", `/registry/ b b/ ba\xff/ \xff\xff`},
			{"/registry/", `/registry/pods /registry/pods/ /registry/secrets/`},
			{"/registry/pods/", `/registry/pods/ /registry/pods/default/ /registry/pods/kube-system/`},
			{"/registry/pods/default/", `/registry/pods/default/a /registry/pods/default/x`},
			{"b/", `b//c b/c b/c/`},
			{"nothing", ``},
			{"\xff", `\xff\xff`},
		} {
			for _, limit := range []uint32{0, 1, 2} {
				var got []string
				var after []byte
				for range 10 {
					resp, err := n.services.Admin().Keys(context.Background(), &pontoonpb.KeysRequest{
						Prefix: []byte(tc.prefix), After: after, Limit: limit,
					})
					if err != nil {
						t.Fatal(err)
					}
					for _, k := range resp.Children {
						got = append(got, strings.Trim(fmt.Sprintf("%q", k.Key), `"`))
						if k.Directory != (k.ModRevision == 0) || !k.Directory && k.Bytes != 5 {
							t.Errorf("%q: %v", k.Key, k)
						}
					}
					if after = resp.Next; len(after) == 0 {
						break
					}
				}
				if strings.Join(got, " ") != tc.want {
					t.Errorf("below %q, %d at once: %s, want %s", tc.prefix, limit, got, tc.want)
				}
			}
		}
		_, err := n.services.Admin().
			Keys(context.Background(), &pontoonpb.KeysRequest{Prefix: []byte("a"), After: []byte("b")})
		if status.Code(err) != codes.InvalidArgument {
			t.Errorf("after a foreign key: %v", err)
		}
	})
}

// TestKeysSkip: a directory costs as much as its first keys, whatever is in it.
func TestKeysSkip(t *testing.T) {
	bubble(t, 1, nil, func(c *fakeCluster) {
		n := c.nodes[1]
		for i := range 2000 {
			n.put(t, fmt.Sprintf("/d%d/%04d", i%2, i), "value")
		}
		before := c.KeysRead.Load()
		resp, err := n.services.Admin().Keys(context.Background(), &pontoonpb.KeysRequest{Prefix: []byte("/")})
		if err != nil || len(resp.Children) != 2 {
			t.Fatalf("%v, %v", resp, err)
		}
		if read := c.KeysRead.Load() - before; read > 50 {
			t.Errorf("%d keys were read", read)
		}
	})
}

// TestKeysBySeparator compares all pages with a model, while keys are added between them.
func TestKeysBySeparator(t *testing.T) {
	for seed := range longtest.Seeds[uint64](5) {
		bubble(t, 3, []string{"a", "a:b"}, func(c *fakeCluster) {
			n, rng := c.nodes[1], rand.New(rand.NewPCG(seed, 0))
			word := func(most int) (text string) {
				for range 1 + rng.IntN(most) {
					text += []string{"a", "b", ":", "\xff"}[rng.IntN(4)]
				}
				return text
			}
			var keys []string
			add := func() {
				keys = append(keys, word(5))
				n.put(t, keys[len(keys)-1], "value")
			}
			for range 60 {
				add()
			}
			for range 20 {
				prefix, separator := word(2)[1:], word(2)
				var want, got []string
				for _, key := range keys {
					if rest, ok := strings.CutPrefix(key, prefix); ok {
						want = append(want, prefix+strings.SplitAfterN(rest, separator, 2)[0])
					}
				}
				slices.Sort(want)
				req := &pontoonpb.KeysRequest{Prefix: []byte(prefix), Separator: []byte(separator), Limit: 7}
				for more := true; more; add() {
					resp, err := n.services.Admin().Keys(context.Background(), req)
					if err != nil {
						t.Fatalf("seed %d: %v: %v", seed, req, err)
					}
					for _, child := range resp.Children {
						got = append(got, string(child.Key))
					}
					req.After, req.Revision, more = resp.Next, resp.Revision, len(resp.Next) > 0
				}
				if want = slices.Compact(want); !slices.Equal(got, want) {
					t.Fatalf("seed %d: %q by %q:\ngot  %q\nwant %q", seed, prefix, separator, got, want)
				}
			}
		})
	}
}
