package rulefile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sort"

	"go.yaml.in/yaml/v3"
)

// Document returns the root of a file's only YAML document. Empty documents do not count, and an empty file is an
// empty mapping.
func Document(raw []byte) (*yaml.Node, error) {
	roots, err := documents(raw)
	switch {
	case err != nil:
		return nil, locate(raw, err)
	case len(roots) > 1:
		return nil, errorAt(roots[1], "expected one YAML document: merge this one into the first")
	case len(roots) == 0:
		return &yaml.Node{Kind: yaml.MappingNode, Line: 1}, nil
	}
	return roots[0], nil
}

func documents(raw []byte) (roots []*yaml.Node, err error) {
	for dec := yaml.NewDecoder(bytes.NewReader(raw)); ; {
		var doc yaml.Node
		if err := dec.Decode(&doc); errors.Is(err, io.EOF) {
			return roots, nil
		} else if err != nil {
			return nil, err
		}
		if root := doc.Content[0]; !isNull(root) {
			roots = append(roots, root)
		}
	}
}

var parserPosition = regexp.MustCompile(`^yaml: (line \d+: )?`)

// locate finds the line of a syntax error by bisection, because the parser often reports none, or that of the
// enclosing block.
func locate(raw []byte, err error) error {
	newline := "\n"
	if bytes.HasPrefix(raw, []byte("\xff\xfe")) { // UTF-16, as Windows PowerShell writes it
		newline = "\n\x00"
	}
	lines := bytes.SplitAfter(raw, []byte(newline))
	at := sort.Search(len(lines)-1, func(i int) bool {
		_, got := documents(bytes.Join(lines[:i+1], nil))
		return got != nil && got.Error() == err.Error()
	})
	cause := parserPosition.ReplaceAllString(err.Error(), "")
	if bytes.HasPrefix(bytes.TrimLeft(lines[at], " "), []byte("\t")) {
		cause += "; indent with spaces, not tabs"
	}
	return fmt.Errorf("line %d: invalid YAML: %s", at+1, cause)
}

func errorAt(n *yaml.Node, format string, args ...any) error {
	return fmt.Errorf("line %d: %s", n.Line, fmt.Sprintf(format, args...))
}

func isNull(n *yaml.Node) bool { return n == nil || n.ShortTag() == "!!null" }
