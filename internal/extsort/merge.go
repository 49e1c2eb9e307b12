package extsort

// merge calls fn for the records of all runs, in order.
func merge(runs []*cursor, fn func(Record) error) error {
	var h heap
	for _, c := range runs {
		switch ok, err := c.next(); {
		case err != nil:
			return err
		case ok:
			h = append(h, c)
		}
	}
	for i := len(h)/2 - 1; i >= 0; i-- {
		h.down(i)
	}
	for len(h) > 0 {
		c := h[0]
		if err := fn(c.Record); err != nil {
			return err
		}
		switch ok, err := c.next(); {
		case err != nil:
			return err
		case !ok:
			h[0] = h[len(h)-1]
			h = h[:len(h)-1]
		}
		h.down(0)
	}
	return nil
}

// heap is a min-heap of cursors, by their current records.
type heap []*cursor

func (h heap) down(i int) {
	for {
		least := i
		for child := 2*i + 1; child <= 2*i+2 && child < len(h); child++ {
			if compare(&h[child].Record, &h[least].Record) < 0 {
				least = child
			}
		}
		if least == i {
			return
		}
		h[i], h[least] = h[least], h[i]
		i = least
	}
}
