package linediff

import (
	"regexp"
	"strings"
)

// normals make equal what differs between any two clusters or moments. They apply in this order.
var normals = []struct {
	what *regexp.Regexp
	to   string
}{
	{regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d{4})`), "<time>"},
	// A line in the log of etcd's client.
	{regexp.MustCompile(`(?m)^\{"level":"warn".*"method":"([^"]+)".*"error":"(.*)"\}$`), "warning: $1: $2"},
	{regexp.MustCompile(`(?m)^Date: .*`), "Date: <time>"},
	{regexp.MustCompile(`(?m)^Content-Length: .*`), "Content-Length: <size>"}, // ids have their own lengths
	{regexp.MustCompile(`\b\d+(\.\d+)?(ns|µs|ms)\b|\b\d+\.\d+s\b`), "<time>"},
	{regexp.MustCompile(`\b\d+(\.\d+)? [kMGT]?B\b`), "<size>"},
	{regexp.MustCompile(`\b49\d\d(s?)\b`), "5000$1"}, // what is left of a lease
	{regexp.MustCompile(`(?i)((?:raft_?(?:applied_?)?(?:term|index)|db_?size\w*|hash)"?\s*:\s*"?)\d+`), "$1<n>"},
	{regexp.MustCompile(`"token":"[^"]+"`), `"token":"<token>"`},
	{regexp.MustCompile(`\b0{0,4}[1-9a-f][0-9a-f]{10,15}\b|\b\d{15,20}\b`), "<id>"},
	{regexp.MustCompile(`"(bC|ZS)[89][^"]+"`), `"<key>"`}, // l/ or e/, and the id of a lease, in base64
	{regexp.MustCompile(`\b\d{7,10}\b`), "<hash>"},
	{regexp.MustCompile(`\b(3\.[67])\.[1-9]\d*\b`), "$1.x"},
	// Each build of a program chooses whether its JSON has blanks.
	{regexp.MustCompile(`([\w"}\]>]), (["{])`), "$1,$2"},
	{regexp.MustCompile(`──+|--+`), "--"}, // the borders of tables are as long as their cells
	{regexp.MustCompile(`[ \x{a0}]+`), " "},
	{regexp.MustCompile(`(?m)(^|│ )[0-9a-f]{6,8}(, | │)`), "$1<hash>$2"},
	// Either member may lead.
	{regexp.MustCompile(`("[lL]eader" ?: ?"?)<id of n\d>`), "$1<leader>"},
	{regexp.MustCompile(`\d+%([,│ ]+<size>[,│ ]+)(?:true|false)([,│ ]+(?:true|false))(?:[,│ ]+\d+){3}`),
		"<n>%$1<leads>$2, <n>, <n>, <n>"},
}

func normal(s string) string {
	for _, n := range normals {
		s = n.what.ReplaceAllString(s, n.to)
	}
	return strings.ToValidUTF8(s, "?")
}
