package catalog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// Record is one key of the catalog on disk, with its value. Keys are addressed system keys of the placement
// engine:
//
//	a …        users and roles    see auth.Record
//	c          BookCounters       floor, next range id, settings version, next job, holds
//	d <id>     Decision           by ids.Attempt
//	f          FeatureState       an earlier release refuses a data directory with this record
//	j <id>     JobRecord
//	n <id>     NodeRecord         ids are 8 bytes, big-endian
//	q          SequencerState     epoch, holder, ceiling
//	r <id>     Descriptor
//	s <name>   SettingRecord
//	t <prefix> TenantFloor
//
// A record without a value (nil) is deleted.
type Record struct{ Key, Value []byte }

// The kinds of records.
const (
	kindAuth      = 'a'
	kindCounters  = 'c'
	kindDecision  = 'd'
	kindFeatures  = 'f'
	kindJob       = 'j'
	kindNode      = 'n'
	kindSequencer = 'q'
	kindRange     = 'r'
	kindSetting   = 's'
	kindFloor     = 't'
)

func record(kind byte, id []byte, m proto.Message) Record {
	key := append([]byte{ids.SpaceSystem, kind}, id...)
	if m == nil {
		return Record{Key: key}
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("catalog: failed to encode a record: %v", err)) // invalid input would have failed to decode
	}
	return Record{key, value}
}

func (k *Catalog) counters() Record {
	m := &pontoonpb.BookCounters{
		Floor: int64(k.floor), NextRange: uint64(k.nextRange), SettingsVersion: k.settingsVersion,
		NextJob: k.nextJob, FloorsVersion: k.floors.version, FloorsReset: k.floors.reset,
	}
	for _, h := range k.Holds() {
		m.Holds = append(m.Holds, HoldToProto(h))
	}
	return record(kindCounters, nil, m)
}

func (k *Catalog) sequencerRecord() Record {
	s := k.sequencer
	return record(kindSequencer, nil, &pontoonpb.SequencerState{
		Epoch: s.Epoch, Holder: uint64(s.Holder), DurationNs: int64(s.Duration), Released: s.Released, Ceiling: int64(s.Ceiling),
	})
}

func nodeRecord(n Node) Record { return record(kindNode, key64(uint64(n.ID)), NodeToProto(n)) }

func rangeRecord(d *ids.Descriptor) Record {
	return record(kindRange, key64(uint64(d.ID)), wire.DescriptorToProto(d))
}

func rangeKey(id ids.RangeID) []byte {
	return append([]byte{ids.SpaceSystem, kindRange}, key64(uint64(id))...)
}

func settingRecord(s *pontoonpb.SettingRecord) Record {
	return record(kindSetting, []byte(s.GetName()), s)
}

func jobRecord(j Job) Record { return record(kindJob, key64(j.ID), JobToProto(j)) }

func key64(v uint64) []byte { return binary.BigEndian.AppendUint64(nil, v) }

// Records returns the whole catalog, for the first write of a new cluster.
func (k *Catalog) Records() []Record {
	out := []Record{k.counters(), k.sequencerRecord()}
	for _, n := range k.Nodes() {
		out = append(out, nodeRecord(n))
	}
	for _, d := range k.Ranges() {
		out = append(out, rangeRecord(d))
	}
	for _, j := range k.Jobs() {
		out = append(out, jobRecord(j))
	}
	for _, d := range k.decisions {
		out = append(out, decisionRecord(d))
	}
	for name, value := range k.settings {
		out = append(out, settingRecord(&pontoonpb.SettingRecord{Name: name, Value: value, FencingToken: k.tokens[name]}))
	}
	for _, row := range k.floors.rows {
		out = append(out, record(kindFloor, row.Prefix, row))
	}
	if len(k.inForce) > 0 {
		out = append(out, k.featureRecord())
	}
	if k.auth.Revision() == 1 && k.auth.Version() == 0 {
		return out // an earlier release does not know the records of users and roles
	}
	for _, m := range k.auth.Records() {
		out = append(out, authRecord(m))
	}
	return out
}

// Loader builds a catalog from its records.
type Loader struct{ catalog *Catalog }

// NewLoader returns a loader without records.
func NewLoader() *Loader { return &Loader{empty()} }

// Catalog returns the catalog of the records added so far.
func (l *Loader) Catalog() *Catalog { return l.catalog }

// Add adds a record, in the order of keys. Key and value may be reused afterwards.
func (l *Loader) Add(key, value []byte) error {
	if len(key) < 2 || key[0] != ids.SpaceSystem {
		return fmt.Errorf("catalog: foreign key %q", key)
	}
	if key[1] == kindAuth {
		return l.catalog.auth.Load(bytes.Clone(key[2:]), value)
	}
	if err := l.add(key[1], value); err != nil {
		return fmt.Errorf("catalog: record %q: %w", key[1:], err)
	}
	return nil
}

func (l *Loader) add(kind byte, value []byte) error {
	k := l.catalog
	switch kind {
	case kindCounters:
		var m pontoonpb.BookCounters
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.floor, k.nextRange, k.settingsVersion = ids.Revision(m.Floor), ids.RangeID(m.NextRange), m.SettingsVersion
		k.floors.version, k.floors.reset = m.FloorsVersion, m.FloorsReset
		k.nextJob = max(m.NextJob, 1)
		for _, h := range m.Holds {
			k.holds[h.Id] = HoldFromProto(h)
		}
	case kindFloor:
		return k.loadFloor(value)
	case kindDecision:
		return k.loadDecision(value)
	case kindFeatures:
		var m pontoonpb.FeatureState
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.inForce, k.firstOnDemand = m.InForce, ids.RangeID(m.FirstOnDemand)
		return knowsAll(m.InForce)
	case kindSequencer:
		var m pontoonpb.SequencerState
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.sequencer = sequencer.State{
			Epoch:    m.Epoch,
			Holder:   ids.NodeID(m.Holder),
			Duration: time.Duration(m.DurationNs),
			Released: m.Released,
			Ceiling:  ids.Revision(m.Ceiling),
		}
	case kindNode:
		var m pontoonpb.NodeRecord
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.nodes[ids.NodeID(m.Id)] = NodeFromProto(&m)
	case kindRange:
		var m pontoonpb.Descriptor
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.ranges.Put(wire.DescriptorFromProto(&m))
	case kindJob:
		var m pontoonpb.JobRecord
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.jobs[m.Id] = JobFromProto(&m)
	case kindSetting:
		var m pontoonpb.SettingRecord
		if err := proto.Unmarshal(value, &m); err != nil {
			return err
		}
		k.storeSetting(&m)
	default:
		return fmt.Errorf("unknown kind: written by a newer version")
	}
	return nil
}

// NodeToProto and NodeFromProto convert a node to and from its wire form.
func NodeToProto(n Node) *pontoonpb.NodeRecord {
	return &pontoonpb.NodeRecord{
		Id:          uint64(n.ID),
		Name:        n.Name,
		PeerUrls:    n.PeerURLs,
		ClientUrls:  n.ClientURLs,
		DiskId:      n.DiskID,
		Incarnation: n.Incarnation,
		Labels:      n.Labels,
		State:       n.State,
		Features:    n.Features,
	}
}

// NodeFromProto is the reverse of NodeToProto.
func NodeFromProto(m *pontoonpb.NodeRecord) Node {
	return Node{
		ID:          ids.NodeID(m.GetId()),
		Name:        m.GetName(),
		PeerURLs:    m.GetPeerUrls(),
		ClientURLs:  m.GetClientUrls(),
		DiskID:      m.GetDiskId(),
		Incarnation: m.GetIncarnation(),
		Labels:      m.GetLabels(),
		State:       m.GetState(),
		Features:    m.GetFeatures(),
	}
}

// JobToProto and JobFromProto convert a job to and from its wire form.
func JobToProto(j Job) *pontoonpb.JobRecord {
	m := &pontoonpb.JobRecord{
		Id:          j.ID,
		Kind:        j.Kind,
		RangeId:     uint64(j.Range),
		From:        uint64(j.From),
		To:          uint64(j.To),
		CreatedUnix: j.Created.Unix(),
		Other:       uint64(j.Other),
		Start:       []byte(j.Start),
		End:         []byte(j.End),
	}
	if j.IsPin() {
		m.UntilUnix = j.Until.Unix()
	}
	return m
}

// JobFromProto is the reverse of JobToProto.
func JobFromProto(m *pontoonpb.JobRecord) Job {
	j := Job{
		ID:      m.GetId(),
		Kind:    m.GetKind(),
		Range:   ids.RangeID(m.GetRangeId()),
		From:    ids.NodeID(m.GetFrom()),
		To:      ids.NodeID(m.GetTo()),
		Created: time.Unix(m.GetCreatedUnix(), 0).UTC(),
		Other:   ids.RangeID(m.GetOther()),
		Start:   string(m.GetStart()),
		End:     string(m.GetEnd()),
	}
	if m.GetUntilUnix() != 0 {
		j.Until = time.Unix(m.GetUntilUnix(), 0).UTC()
	}
	return j
}
