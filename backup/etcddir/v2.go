package etcddir

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcdwal"
	"go.etcd.io/raft/v3/raftpb"
)

// describeV2 describes the keys of the v2 API in a store and the entries after it, or returns "". It does not
// evaluate conditions or TTLs, so it may count too many.
func describeV2(store *etcdwal.Node, entries []*raftpb.Entry) string {
	keys := map[string]bool{}
	addKeys(keys, "", store.Child("1"))
	for _, e := range entries {
		r, _ := etcdwal.AsV2(e)
		switch key, ok := strings.CutPrefix(r.Path, "/1/"); {
		case !ok:
		case r.Method == "PUT" && !r.Dir:
			keys["/"+key] = true
		case r.Method == "POST" && !r.Dir:
			keys[fmt.Sprintf("/%s/%d", key, e.GetIndex())] = true
		case r.Method != "DELETE" || r.Conditional:
		case keys["/"+key]:
			delete(keys, "/"+key)
		case r.Recursive:
			maps.DeleteFunc(keys, func(k string, _ bool) bool { return strings.HasPrefix(k, "/"+key+"/") })
		}
	}
	if len(keys) == 0 {
		return ""
	}
	return fmt.Sprintf("up to %d keys of the v2 API, such as %.100q", len(keys), slices.Min(slices.Collect(maps.Keys(keys))))
}

func addKeys(keys map[string]bool, path string, dir *etcdwal.Node) {
	for name := range dir.Children {
		if child := dir.Child(name); child.Children == nil {
			keys[path+"/"+name] = true
		} else {
			addKeys(keys, path+"/"+name, child)
		}
	}
}
