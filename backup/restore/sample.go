package restore

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// samplesMax and sampleKeyMax bound the memory of a sampler. Longer keys are truncated.
	samplesMax   = 1 << 17
	sampleKeyMax = 1 << 10
)

// sampler estimates how the bytes of a history are distributed over its keys, by priority sampling. A version's
// priority is derived from its hash, so the sample does not depend on the order of the versions.
type sampler struct {
	limit     int    // the maximum number of samples
	threshold uint64 // the least priority that is kept; also about the bytes between two samples
	samples   []sample
}

type sample struct {
	key            []byte // an addressed key
	size, priority uint64
}

// add offers a version, with its hash, to the sample.
func (s *sampler) add(v *Version, hash uint64) {
	size := uint64(len(v.Key) + len(v.Value) + headerSize)
	priority := size << 32 / (hash>>32 + 1)
	if priority < s.threshold {
		return
	}
	s.samples = append(s.samples, sample{ids.UserKey(v.Key[:min(len(v.Key), sampleKeyMax)]), size, priority})
	for len(s.samples) > s.limit {
		s.threshold = max(2*s.threshold, 1)
		s.samples = slices.DeleteFunc(s.samples, func(o sample) bool { return o.priority < s.threshold })
	}
}

// extents is like Indexed.Extents.
func (s *sampler) extents(splits [][]byte) []Extent {
	all := []Extent{{Start: ids.UserSpace.Start}}
	for _, key := range splits {
		all = append(all, Extent{Start: ids.UserKey(key)})
	}
	for _, o := range s.samples {
		size := int64(max(o.size, s.threshold))
		all = append(all, Extent{Start: o.key, Bytes: size, Read: size, Space: spaceFactor * size})
	}
	slices.SortFunc(all, func(a, b Extent) int { return bytes.Compare(a.Start, b.Start) })
	out := all[:1]
	for _, e := range all[1:] {
		if last := &out[len(out)-1]; bytes.Equal(last.Start, e.Start) {
			last.add(e)
		} else {
			out = append(out, e)
		}
	}
	return out
}
