package copyset

// Pairs counts the pairs of nodes that share a range.
type Pairs struct {
	ranges []int // by pair, as a triangular matrix
	len    int
}

// NewPairs returns an empty count for the given number of nodes.
func NewPairs(nodes int) *Pairs { return &Pairs{ranges: make([]int, nodes*(nodes+1)/2)} }

func (p *Pairs) at(a, b int32) *int {
	hi, lo := int(max(a, b)), int(min(a, b))
	return &p.ranges[hi*(hi+1)/2+lo]
}

// Len returns the number of pairs that share a range.
func (p *Pairs) Len() int { return p.len }

// Add counts more ranges on a set of nodes, or fewer if the number is negative.
func (p *Pairs) Add(nodes []int32, ranges int) {
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			shared := p.at(a, b)
			if *shared == 0 {
				p.len++
			}
			if *shared += ranges; *shared == 0 {
				p.len--
			}
		}
	}
}

// New returns the number of pairs that a range on these nodes would add.
func (p *Pairs) New(nodes []int32) (added int) {
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			if *p.at(a, b) == 0 {
				added++
			}
		}
	}
	return added
}
