// Package protoscan reads protobuf messages without generated code, and without copying their bytes.
package protoscan

import "google.golang.org/protobuf/encoding/protowire"

// Fields calls fn for each field of a message: with a number, or with bytes.
func Fields(m []byte, fn func(field protowire.Number, n uint64, b []byte)) (ok bool) {
	for len(m) > 0 {
		field, kind, n := protowire.ConsumeTag(m)
		if n < 0 {
			return false
		}
		m = m[n:]
		switch kind {
		case protowire.VarintType:
			v, n := protowire.ConsumeVarint(m)
			if n < 0 {
				return false
			}
			fn(field, v, nil)
			m = m[n:]
		case protowire.BytesType:
			b, n := protowire.ConsumeBytes(m)
			if n < 0 {
				return false
			}
			fn(field, 0, b)
			m = m[n:]
		default:
			if n = protowire.ConsumeFieldValue(field, kind, m); n < 0 {
				return false
			}
			m = m[n:]
		}
	}
	return true
}
