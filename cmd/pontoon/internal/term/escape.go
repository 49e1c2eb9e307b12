package term

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Printable escapes text that must stay on one line, such as a name. Unlike Terminal, it also escapes
// newlines and tabs. Backslashes stay, so escaping text again does not change it.
func Printable(text string) string { return escape(text, "") }

// escape replaces invalid UTF-8, control characters other than those in keep, and characters that reorder
// text, with Go's escapes. For those that a JSON encoder lets through, the escape is valid JSON too.
func escape(text, keep string) string {
	var b strings.Builder
	for len(text) > 0 {
		r, n := utf8.DecodeRuneInString(text)
		switch {
		case r == utf8.RuneError && n == 1:
			fmt.Fprintf(&b, `\x%02x`, text[0])
		case r < ' ' && !strings.ContainsRune(keep, r):
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		case r > '~' && unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteString(text[:n])
		}
		text = text[n:]
	}
	return b.String()
}
