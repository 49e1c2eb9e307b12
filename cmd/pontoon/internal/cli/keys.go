package cli

import (
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// ParseKey reads a key as the tables print it: with Go's escapes, and optionally in double quotes.
func ParseKey(arg string) ([]byte, error) {
	if isQuoted(arg) {
		arg = arg[1 : len(arg)-1]
	}
	key := []byte{}
	for rest := arg; rest != ""; {
		if rest[0] != '\\' { // copied by byte, because the shell may pass invalid UTF-8
			key, rest = append(key, rest[0]), rest[1:]
			continue
		}
		r, multibyte, tail, err := strconv.UnquoteChar(rest, '"')
		switch {
		case err != nil:
			return nil, Usagef(`invalid escape sequence in "%s"; write a backslash as \\`, arg)
		case multibyte:
			key = utf8.AppendRune(key, r)
		default:
			key = append(key, byte(r))
		}
		rest = tail
	}
	return key, nil
}

func isQuoted(arg string) bool { return len(arg) > 1 && arg[0] == '"' && arg[len(arg)-1] == '"' }

// binaryEscape matches the escape of a byte outside printable ASCII.
var binaryEscape = regexp.MustCompile(`\\x(?i:[0189a-f][0-9a-f]|7f)`)

// ParseKeyOrLiteral is ParseKey for the arguments that earlier releases took literally. Scripts may pass CORP\tom,
// dev\x2dsda or a JSON string there, so it decodes only an argument that escapes a binary byte. It warns about any
// other that ParseKey would read differently.
func ParseKeyOrLiteral(warnings io.Writer, arg string) string {
	key, err := ParseKey(arg)
	if err == nil && binaryEscape.MatchString(arg) {
		return string(key)
	}
	if isQuoted(arg) || strings.Contains(arg, `\`) {
		fmt.Fprintf(warnings, "warning: %s is taken literally, as %[1]q; quotes and escapes are decoded only in a key "+
			`that escapes a binary byte, such as \x00 or \x09`+"\n", arg)
	}
	return arg
}
