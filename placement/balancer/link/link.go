// Package link finds linked keys: spans whose Txns make any split near their middle expensive. The balancer keeps those in
// one range.
//
//	each node                  the placement leader
//
//	crossing.Sampler ─ reports ─► Finder.Add ─► recent samples ─► Finder.Review ─► Findings ─► balancer.Cluster
//	                                                                                  │
//	                                      the next leader's Finder ◄─ Parse ◄─ Encode ┘
//
// A span is linked if more than crossing.Max of its writes cross every boundary that leaves sideMin of its bytes on each
// side. Recent samples are enough to find a link. To end one, they must outweigh the writes of about the last day, so
// that a quiet night or a batch job does not split a store.
package link

import (
	"bytes"
	"encoding/json"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// endsBelow is the crossing share that ends a link. The gap to crossing.Max keeps it from coming and going.
	endsBelow = crossing.Max / 2
	// memory is the time constant with which a link forgets its writes.
	memory = 24 * time.Hour
	// expiresAfter ends a link that gets no samples. It outlasts the pause of a weekly job.
	expiresAfter = 8 * 24 * time.Hour
	// storeEvery is how stale the stored evidence of a link may become. It keeps writes to the catalog rare.
	storeEvery = time.Hour
	// linksMax and boundMax limit the size of the stored links: their number, and the length of their keys.
	linksMax, boundMax = 256, 1024
)

// Link is the finding that a span is linked. The span consists of whole ranges.
type Link struct {
	Span ids.Span `json:"span"`
	// Since is when the span was found to be linked, or when new samples last contradicted that. SampledAt is when samples
	// last added to the evidence.
	Since     time.Time `json:"since"`
	SampledAt time.Time `json:"sampledAt"`
	// HeldUntil is the time before which no number of other writes ends the link. Samples that confirm it hold it for as
	// long as it has lasted, up to a day.
	HeldUntil time.Time `json:"heldUntil"`
	// Writes is the evidence: the span's writes, each of which counts less as it ages. Crossing is the part of them that
	// crossed the cheapest boundary.
	Writes   float64 `json:"writes"`
	Crossing float64 `json:"crossing"`
	// Divisible is set while the last attempt to divide the span's load has found keys. Reads can outweigh the writes
	// that cross them.
	Divisible bool `json:"divisible,omitempty"`

	// counted is the number of the last sample in the evidence. Each Finder numbers its own samples.
	counted uint64
}

// Share returns the share of the writes that cross even the cheapest boundary near the middle.
func (l *Link) Share() float64 { return l.Crossing / l.Writes }

// addEvidence adds the newest writes, and ages the earlier ones.
func (l *Link) addEvidence(now time.Time, writes, crossed float64) {
	kept := math.Exp(-max(now.Sub(l.SampledAt), 0).Seconds() / memory.Seconds())
	l.Writes = kept*l.Writes + writes
	l.Crossing = kept*l.Crossing + crossed
	l.SampledAt = now

	switch confirmed := now.Add(min(now.Sub(l.Since), memory)); {
	case crossed < endsBelow*writes:
		l.Since = now
	case crossed > crossing.Max*writes && confirmed.After(l.HeldUntil):
		l.HeldUntil = confirmed
	}
	if now.Before(l.HeldUntil) {
		l.Writes = min(l.Writes, l.Crossing/crossing.Max)
	}
}

func (l *Link) ended(now time.Time) bool {
	return l.Share() < endsBelow || now.Sub(l.SampledAt) >= expiresAfter
}

// Links are in key order, and do not overlap.
type Links []Link

// Of returns the link that covers a span, or nil.
func (ls Links) Of(span ids.Span) *Link {
	at := sort.Search(len(ls), func(i int) bool { return bytes.Compare(ls[i].Span.End, span.Start) > 0 })
	if at == len(ls) || !ls[at].Span.Covers(span) {
		return nil
	}
	return &ls[at]
}

// Parse reads stored links. An invalid value counts as none, and they are found again.
func Parse(raw []byte) Links {
	var links Links
	if json.Unmarshal(raw, &links) != nil {
		return nil
	}
	for i, l := range links {
		ordered := i == 0 || bytes.Compare(links[i-1].Span.End, l.Span.Start) <= 0
		if !ordered || l.Span.Empty() || l.Writes <= 0 {
			return nil
		}
	}
	return links
}

// Encode returns the value to store, which is empty if there are no links.
func (ls Links) Encode() []byte {
	if len(ls) == 0 {
		return nil
	}
	raw, _ := json.Marshal(ls) // the numbers are finite
	return raw
}

// Supersede reports whether the links differ enough from the stored ones to replace them.
func (ls Links) Supersede(stored Links) bool {
	return !slices.EqualFunc(ls, stored, func(l, old Link) bool {
		sameSpan := l.Span.Covers(old.Span) && old.Span.Covers(l.Span)
		fresh := l.SampledAt.Sub(old.SampledAt).Abs() < storeEvery
		// The evidence of a new link grows fast, and the next leader needs most of it.
		similar := l.Writes < 4*old.Writes
		sameFinding := sameSpan && l.Divisible == old.Divisible
		return sameFinding && fresh && similar
	})
}

// Findings are the result of a review. They are never modified.
type Findings struct {
	// At is the time of the review.
	At    time.Time
	Links Links
	// Cheapest has the best boundary near the middle of each large range that has enough samples, some of them of several keys.
	Cheapest map[ids.RangeID]Boundary
}

// Boundary is a key at which a range could be split, and the share of its writes that would cross it.
type Boundary struct {
	Key   []byte
	Share float64
}
