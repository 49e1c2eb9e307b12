package maps

// The overlay adds this file to package internal/runtime/maps.

import "internal/abi"

var (
	Offset    uint64 // where iterations start; changes with every turn
	Unordered uint64 // iterations whose order may depend on addresses
)

// replayHashKey replaces the random key of the hash function. Any well-mixed bits will do.
var replayHashKey = [4]uintptr{0xe220a8397b1dcdaf, 0x6e789e6aa1b965f4, 0x6c45d188009454f, 0xf88bb8a8724c81ec}

func hashesAddress(key *abi.Type) bool {
	if !key.Pointers() {
		return false
	}
	switch key.Kind() {
	case abi.String:
		return false
	case abi.Array:
		return hashesAddress(key.Elem())
	case abi.Struct:
		for _, f := range key.StructType().Fields {
			if hashesAddress(f.Typ) {
				return true
			}
		}
		return false
	}
	return true
}

// replayH1 starts all probes for pointer keys at the first group. A key's slot then depends on the order of
// insertions and deletions, and not on its address. This holds while the map has one table, of up to 896 keys.
func replayH1(typ *abi.MapType, hash uintptr) uintptr {
	if hashesAddress(typ.Key) {
		return 0
	}
	return h1(hash)
}

func replayOffset(typ *abi.MapType, m *Map) uint64 {
	if m.dirLen > 1 && hashesAddress(typ.Key) {
		Unordered++
	}
	return Offset
}
