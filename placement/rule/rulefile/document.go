package rulefile

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"go.yaml.in/yaml/v3"
)

// Document returns the root of a file's only YAML document. Empty documents do not count, and an empty file is an
// empty mapping.
func Document(raw []byte) (*yaml.Node, error) {
	roots, err := documents(raw)
	switch {
	case err != nil:
		return nil, err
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

func errorAt(n *yaml.Node, format string, args ...any) error {
	return fmt.Errorf("line %d: %s", n.Line, fmt.Sprintf(format, args...))
}

func isNull(n *yaml.Node) bool { return n == nil || n.ShortTag() == "!!null" }
