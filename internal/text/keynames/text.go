package keynames

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text returns a key as one line of text. Invalid UTF-8, control characters, invisible or bidirectional formatting
// characters, and the backslash are escaped as in Go.
func Text(key []byte) string {
	for _, c := range key {
		if c < ' ' || c >= 0x7f || c == '\\' {
			return escape(key)
		}
	}
	return string(key)
}

func escape(key []byte) string {
	var b strings.Builder
	for len(key) > 0 {
		r, n := utf8.DecodeRune(key)
		switch {
		case r == utf8.RuneError && n == 1:
			fmt.Fprintf(&b, `\x%02x`, key[0])
		case r == '\\':
			b.WriteString(`\\`)
		case strconv.IsPrint(r) && !unicode.Is(unicode.Other_Default_Ignorable_Code_Point, r):
			b.WriteRune(r)
		case r < utf8.RuneSelf:
			quoted := strconv.QuoteRune(r)
			b.WriteString(quoted[1 : len(quoted)-1])
		case r < 0x10000:
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			fmt.Fprintf(&b, `\U%08x`, r)
		}
		key = key[n:]
	}
	return b.String()
}
