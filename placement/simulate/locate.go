package simulate

import (
	"fmt"
	"regexp"
	"strings"

	yamlv3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"
)

// A scenario is decoded by way of JSON, which loses the positions. To find the value that an error is about,
// each value is decoded again, in a document that has nothing else.

// locate returns the decoding error of a scenario with the key and line that caused it.
func locate(root *yamlv3.Node, err error) error {
	if located := firstInvalid(root, "", func(v any) any { return v }); located != nil {
		return located
	}
	return fmt.Errorf("invalid scenario: %s", withoutJSON(err))
}

// firstInvalid returns the error of the first value below n that cannot be decoded. embed returns a document
// with a value in the place of n.
func firstInvalid(n *yamlv3.Node, path string, embed func(any) any) error {
	var alone any = n
	switch n.Kind {
	case yamlv3.AliasNode:
		return firstInvalid(n.Alias, path, embed)
	case yamlv3.MappingNode:
		alone = map[string]any{}
	case yamlv3.SequenceNode:
		alone = []any{}
	}
	if text, err := yamlv3.Marshal(embed(alone)); err == nil {
		if err := yaml.UnmarshalStrict(text, &Scenario{}); err != nil {
			return fmt.Errorf("line %d: %s: %s", n.Line, strings.TrimPrefix(path, "."), withoutJSON(err))
		}
	}
	for i, child := range n.Content {
		var err error
		if n.Kind == yamlv3.SequenceNode {
			err = firstInvalid(child, fmt.Sprintf("%s[%d]", path, i), func(v any) any { return embed([]any{v}) })
		} else if key := n.Content[i-i%2].Value; i%2 == 1 && key != "<<" {
			err = firstInvalid(child, path+"."+key, func(v any) any { return embed(map[string]any{key: v}) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var (
	jsonPrefix = regexp.MustCompile(`^.*JSON: (json: |yaml: )?`)
	wrongType  = regexp.MustCompile(`^cannot unmarshal .* of type (\S+)$`)
)

// withoutJSON returns the text of a decoding error in the terms of the YAML file.
func withoutJSON(err error) string {
	text := jsonPrefix.ReplaceAllString(err.Error(), "")
	m := wrongType.FindStringSubmatch(text)
	switch {
	case m == nil:
		return text
	case strings.HasPrefix(m[1], "[]"):
		return "expected a list"
	case m[1] == "bool":
		return "expected true or false"
	case m[1] == "string":
		return "expected a string"
	case m[1] == "float64":
		return "expected a number"
	case m[1] == "int" || m[1] == "uint64":
		return "expected a whole number"
	}
	return "expected a mapping"
}
