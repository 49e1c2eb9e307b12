package bundle

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

var (
	// quoted are texts as fmt's %q writes them, which is how messages name keys. The closing quote is missing if
	// the message was truncated.
	quoted = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"?`)
	// bare are URLs, words with slashes, and keys as Pebble prints them.
	bare = regexp.MustCompile(`[A-Za-z][\w+.-]*://[^\s"'(),;<>]+|\S+#\d+,[A-Z]+|[^\s"'(\[{,=]*/[^\s"']*`)
	// harmless are words with slashes that the program has chosen: rates, gRPC methods, and stack frames.
	harmless = regexp.MustCompile(`^[\w.]*/s$|^(KV|Watch|Lease|Lock|Election|Cluster|Maintenance|Auth|Admin|Peer)/[A-Z]\w+$|` +
		`\.(go|s):\d+$|^(github\.com|go\.\w+\.\w+|(google\.)?golang\.org|net|internal|runtime|crypto)/.*\.[\w(]`)
	// wordsAfter precedes the one message with unquoted words for keys; see worded.
	wordsAfter = regexp.MustCompile(`(nothing can be written to ).*`)
	// settingAfter is a quota's setting in a message.
	settingAfter = regexp.MustCompile(`(the setting )(quota/.*)( is not a quota)`)
	// userinfo is a user with a password in an address.
	userinfo = regexp.MustCompile(`[^\s/:@"]+:[^\s/@"]+@`)
	// label is a label of a metric, and the labels that earlier releases filled with names.
	label        = regexp.MustCompile(`(\w+)="((?:[^"\\]|\\.)*)"`)
	privateLabel = regexp.MustCompile(`^(adoption|quota|location|place|archive|user|prefix|key)$`)
)

// Text redacts a message. Everything in quotes counts as a key, whatever it looks like. Unquoted words with
// slashes are hashed too, in case a message does not quote its key.
func (r *Redactor) Text(s string) string {
	s = wordsAfter.ReplaceAllString(s, "${1}"+leftOut)
	s = settingAfter.ReplaceAllString(s, "${1}"+leftOut+"${3}")
	var out strings.Builder
	for {
		at := quoted.FindStringIndex(s)
		if at == nil {
			return out.String() + r.words(s)
		}
		before, text := s[:at[0]], s[at[0]:at[1]]
		inner, err := strconv.Unquote(text)
		if err != nil {
			inner = text[1:]
		}
		if strings.HasSuffix(before, "connection error: desc = ") { // gRPC quotes the cause
			inner = r.Text(inner)
		} else {
			inner = r.Key(inner)
		}
		out.WriteString(r.words(before) + strconv.Quote(inner))
		s = s[at[1]:]
	}
}

func (r *Redactor) words(s string) string {
	return bare.ReplaceAllStringFunc(userinfo.ReplaceAllString(s, ""), func(match string) string {
		word := strings.TrimRight(match, ".,:;)]}")
		return r.word(word) + match[len(word):]
	})
}

// word redacts an unquoted word that may be a key, a file path or a URL.
func (r *Redactor) word(s string) string {
	if u, err := url.Parse(s); err == nil && u.Host != "" && u.Scheme != "" {
		return u.Scheme + "://" + u.Host + r.Key(u.Path)
	}
	for _, dir := range r.Keep {
		if dir != "" && strings.HasPrefix(s, dir) {
			return s
		}
	}
	if harmless.MatchString(s) {
		return s
	}
	return r.Key(s)
}

// Metrics redacts metrics in the text format of Prometheus. They are public already, except for some labels of
// nodes that run an earlier release.
func (r *Redactor) Metrics(text []byte) []byte {
	return label.ReplaceAllFunc(text, func(match []byte) []byte {
		parts := label.FindSubmatch(match)
		if !privateLabel.Match(parts[1]) {
			return match
		}
		return []byte(string(parts[1]) + `="` + r.hash(string(parts[2])) + `"`)
	})
}

// Flags redacts a node's flags, given as NAME=VALUE lines. The node has already left out those that may be
// secret. Flags adds the data directory to Keep.
func (r *Redactor) Flags(text []byte) []byte {
	var out strings.Builder
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		switch {
		case !flagName.MatchString(name): // the rest of a value with a line break
			continue
		case name == "data-dir":
			r.Keep = append(r.Keep, value)
		case name == "initial-splits":
			keys := strings.Split(value, ",")
			for i := range keys {
				keys[i] = r.Key(keys[i])
			}
			value = strings.Join(keys, ",")
		}
		out.WriteString(name + "=" + userinfo.ReplaceAllString(value, "") + "\n")
	}
	return []byte(out.String())
}

var flagName = regexp.MustCompile(`^([a-z][a-z0-9-]*|\$[A-Z]+)$`)
