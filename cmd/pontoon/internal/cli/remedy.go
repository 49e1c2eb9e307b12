package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
)

// WarningTimeout limits how long the lookup for a warning may delay a command. If the lookup fails, the command continues.
const WarningTimeout = 2 * time.Second

// PrintRemedy prints a pontoon command that can be pasted into a shell, as in
//
//	pontoon COMMAND OPERAND FLAGS… --yes
//
// It has --yes because a prompt would consume the next line that is pasted.
func PrintRemedy(w io.Writer, command, operand string, flags ...string) {
	args := slices.Concat([]string{operand}, flags, []string{"--yes"})
	if strings.HasPrefix(operand, "-") {
		args = slices.Concat(flags, []string{"--yes", "--", operand})
	}
	for i, arg := range args {
		args[i] = ShellQuote(arg)
	}
	fmt.Fprintf(term.Unbroken(w), "  pontoon %s %s\n", command, strings.Join(args, " "))
}

var plainWord = regexp.MustCompile(`^[\w@%+:,./-][\w@%+:,./=-]*$`)

// ShellQuote returns a word that a POSIX shell reads as text.
func ShellQuote(text string) string {
	switch {
	case plainWord.MatchString(text):
		return text
	case isPrintable(text):
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	return "$'" + escapeBytes(text, `'`) + "'"
}

// LiteralKeyArg returns the argument that ParseKeyOrLiteral reads as key.
func LiteralKeyArg(key string) string {
	if isPrintable(key) && !binaryEscape.MatchString(key) {
		return key
	}
	return escapeBytes(key, `"`)
}

func isPrintable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) })
}

// escapeBytes writes each byte outside printable ASCII as \xNN, and a backslash before each backslash and quote.
func escapeBytes(text, quote string) string {
	var b strings.Builder
	for _, c := range []byte(text) {
		switch {
		case c < ' ' || c > '~':
			fmt.Fprintf(&b, `\x%02x`, c)
		case c == '\\' || c == quote[0]:
			b.WriteByte('\\')
			b.WriteByte(c)
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}
