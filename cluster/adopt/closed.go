package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ClosedSetting returns the setting that keeps other writers out of the prefix. The value is nil unless the prefix
// holds a copy that is not open yet. A restore derives the settings from the records with it.
func (r *Record) ClosedSetting() (name string, value []byte) {
	if r.Phase != Done && !r.Raised.IsZero() {
		value = encode(r.targets())
	}
	return gate.ClosedSetting + r.Name, value
}

// CheckSourceRecord takes a key under RecordPrefix of a snapshot file. It returns an error if the adoption would take keys
// from a copy that was not cut when the file was saved, and so may be partial.
func (s *Spec) CheckSourceRecord(kv *mvccpb.KeyValue) error {
	r, err := DecodeRecord(kv)
	if unfinished := err == nil && !r.Raised.IsZero() && !r.Phase.IsCut(); !unfinished {
		return nil
	}
	for _, span := range r.targets() {
		if slices.ContainsFunc(s.spansUnder(s.Prefix), span.Overlaps) {
			return fmt.Errorf("its adoption %s was not cut, so the keys under %q may be incomplete: use a snapshot from after the cut, "+
				"leave them out with --prefix or --exclude, or restore the whole cluster and cut it there", r.Name, r.As)
		}
	}
	return nil
}

// exposed reports whether the prefix accepts writes before its cut, as after a restore by 0.4.0. An operator can also
// remove the setting at any time, and so can a stalled command unless both it and the setting have a fencing token.
func (a *Adopter) exposed(ctx context.Context, r *Record) (bool, error) {
	name, value := r.ClosedSetting()
	if value == nil {
		return false, nil
	}
	closed, err := a.destination("").hasSetting(ctx, name, value)
	return err == nil && !closed, err
}

// exposedNames is exposed for all adoptions that are not cut.
func exposedNames(records []Record, settings map[string][]byte) map[string]bool {
	names := map[string]bool{}
	for _, r := range records {
		name, value := r.ClosedSetting()
		mustBeClosed := value != nil && !r.Phase.IsCut()
		if mustBeClosed && !bytes.Equal(settings[name], value) {
			names[r.Name] = true
		}
	}
	return names
}

// CheckClosed returns an error if the prefix accepts writes although the adoption is not cut.
func (a *Adopter) CheckClosed(ctx context.Context, r *Record) error {
	if r.Phase.IsCut() {
		return nil
	}
	if exposed, err := a.exposed(ctx, r); !exposed {
		return err
	}
	return r.exposedError()
}

var errExposed = errors.New("accepts writes, so it may be in use")

// exposedError also says how to reopen a stopped source, which no command does while the prefix is exposed.
func (r *Record) exposedError() error {
	if r.Alarm == 0 {
		return r.exposedPrefixError()
	}
	return fmt.Errorf("%w; %s", r.exposedPrefixError(), r.reopenAdvice())
}

func (r *Record) exposedPrefixError() error {
	return fmt.Errorf("the prefix %q %w: %s", r.As, errExposed, r.exposedRemedy())
}

func (r *Record) exposedText() string {
	return fmt.Sprintf("the prefix %q %v", r.As, errExposed)
}

// exposedRemedy does not offer to close the prefix again, because nothing tells whether clients use it.
func (r *Record) exposedRemedy() string {
	remedy := fmt.Sprintf("pontoon adopt forget %s ends the adoption and keeps the keys, which you must delete before you start again", r.Name)
	if !r.Partial() {
		remedy += fmt.Sprintf("; if the clients have moved here, run pontoon adopt cut %s --force instead", r.Name)
	}
	return remedy
}

// checkClosed precedes each batch of changes to the copy, so that they spare the writes of clients.
func (s *session) checkClosed(ctx context.Context) error {
	if exposed, err := s.adopter.exposed(ctx, &s.rec); !exposed {
		return err
	}
	return cmp.Or(s.commit(ctx), s.rec.exposedError()) // another session may have cut or aborted
}

func (s *session) closePrefix(ctx context.Context) error {
	if err := s.commit(ctx); err != nil { // fails if it is open because another session has cut or aborted
		return err
	}
	s.closing = true
	return s.setWithToken(ctx, gate.ClosedSetting, encode(s.rec.targets()))
}

func (s *session) openPrefix(ctx context.Context) error {
	if err := s.setWithToken(ctx, gate.ClosedSetting, nil); err != nil {
		return err
	}
	return s.setWithToken(ctx, gate.PartialSetting, nil)
}

// retractClose opens the prefix, unless a later adoption with the same name needs the setting.
func (s *session) retractClose(ctx context.Context) error {
	all, err := s.adopter.List(ctx)
	if err != nil || slices.ContainsFunc(all, func(r Record) bool { return r.Name == s.rec.Name && r.Phase != Done }) {
		return err
	}
	if err := s.openPrefix(ctx); !errors.Is(err, errSuperseded) {
		return err
	}
	return nil
}

// setWithToken changes a setting of the adoption. The record's revision is the fencing token: it grows with each session, also
// across adoptions with the same name, so a delayed request cannot undo a later one.
func (s *session) setWithToken(ctx context.Context, prefix string, value []byte) error {
	set := &pontoonpb.SettingRecord{Name: prefix + s.rec.Name, Value: value, FencingToken: uint64(s.revision)}
	if _, err := pontoonpb.NewAdminClient(s.dst.conn).SettingPut(ctx, set); !errors.Is(err, gate.ErrStaleToken) {
		return err
	}
	if err := s.commit(ctx); err != nil {
		return err
	}
	// No later session exists, so the higher token is from before a restore of the destination. It must not block the cut.
	s.closing = value != nil
	return s.dst.set(ctx, set.Name, value)
}
