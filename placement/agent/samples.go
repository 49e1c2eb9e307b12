package agent

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// writeSamples returns the samples for a report, from which the placement leader finds linked keys.
func (a *Agent) writeSamples() (reported []*pontoonpb.WriteSample) {
	samples := a.deps.SampledWrites()
	if !a.InForce(catalog.FeatureLinkedKeys) {
		return nil
	}
	for _, s := range samples {
		sample := &pontoonpb.WriteSample{First: s.First, Writes: s.Writes}
		if !bytes.Equal(s.Last, s.First) {
			sample.Last = s.Last
		}
		reported = append(reported, sample)
	}
	return reported
}

// cutsToProto returns the boundaries against which the placement leader counts those samples.
func cutsToProto(cuts []crossing.Cut) (reported []*pontoonpb.Cut) {
	for _, c := range cuts {
		reported = append(reported, &pontoonpb.Cut{Key: c.Key, Below: float32(c.Below)})
	}
	return reported
}
