package catalog

import (
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Auth returns users and roles. Only Apply changes them.
func (k *Catalog) Auth() *auth.State { return k.auth }

// changeAuth changes users and roles, provided that all nodes support them. Otherwise a node of an earlier release
// would keep serving clients without checking their permissions.
func (k *Catalog) changeAuth(c *pontoonpb.AuthCommand) (Result, []Record) {
	if err := k.needs(FeatureAuth); err != nil {
		return Result{Err: err}, nil
	}
	if !k.Has(FeatureViewer) && k.auth.GrantsViewer(c) {
		return Result{Err: Unready(FeatureViewer)}, nil
	}
	if !k.Has(FeatureNamespaces) && changesNamespace(c) {
		return Result{Err: Unready(FeatureNamespaces)}, nil
	}
	r, changed := k.auth.Apply(c)
	records := make([]Record, 0, len(changed))
	for _, m := range changed {
		records = append(records, authRecord(m))
	}
	return Result{Err: r.Err, AuthResponse: r.Response, AuthFence: r.Fence, AuthVersion: r.Version}, records
}

func authRecord(m auth.Record) Record {
	key := append([]byte{ids.SpaceSystem, kindAuth}, m.Key...)
	if m.Value == nil {
		return Record{Key: key}
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m.Value)
	if err != nil {
		panic("catalog: failed to encode an auth record") // invalid input would have failed to decode
	}
	return Record{key, value}
}
