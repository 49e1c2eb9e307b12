// Package problem has the table of everything that pontoon cluster status can report, in kinds.go: the kinds, their
// severities and their remedies. docs/reference/problems.md is generated from it. Each finding is a pontoonpb.Problem
// that an entry of the table has made.
//
// The placement leader finds most problems (package overview). A Board collects those that only a node itself knows of.
package problem

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Severity says how a finding is shown.
type Severity uint8

const (
	// Severe is a problem that clients notice. A use may change Problem.Severe if it knows better.
	Severe Severity = iota
	// Fault is any other problem.
	Fault
	// Warning needs attention, but leaves the cluster healthy.
	Warning
	// Advice is about the configuration.
	Advice
)

// Kind is an entry of the table. A kind whose remedy depends on the situation has a variant for each, with the same name.
type Kind struct {
	Name     string // stable across releases
	Severity Severity
	Meaning  string // Markdown for the reference; empty in a variant
	Remedy   string // may have placeholders in capitals; empty: the cluster repairs it
}

// table is complete once the package is initialized.
var table []*Kind

// Table returns all kinds and variants.
func Table() []*Kind { return slices.Clone(table) }

func declare(name string, severity Severity, meaning, remedy string) *Kind {
	k := &Kind{Name: name, Severity: severity, Meaning: meaning, Remedy: remedy}
	table = append(table, k)
	return k
}

func (k *Kind) variant(remedy string) *Kind { return declare(k.Name, k.Severity, "", remedy) }

// RemedyWith returns the remedy, given pairs of a placeholder and its value.
func (k *Kind) RemedyWith(values ...string) string {
	return strings.NewReplacer(values...).Replace(k.Remedy)
}

// New returns a problem of this kind. Its text has no full stop. Quote keys, which hides them from viewers. values are as
// for RemedyWith.
func (k *Kind) New(text string, values ...string) *pontoonpb.Problem {
	return &pontoonpb.Problem{Kind: k.Name, Text: text, Remedy: k.RemedyWith(values...), Severe: k.Severity == Severe}
}

// On is New for the problem of a node.
func (k *Kind) On(node ids.NodeID, text string, values ...string) *pontoonpb.Problem {
	p := k.New(text, values...)
	p.Node = uint64(node)
	return p
}

// Rank returns the position of a kind in the table. Those of later releases come last.
func Rank(kind string) int {
	if i := slices.IndexFunc(table, func(k *Kind) bool { return k.Name == kind }); i >= 0 {
		return i
	}
	return len(table)
}

// IsAdvice reports whether a finding is about the configuration.
func IsAdvice(p *pontoonpb.Problem) bool {
	i := Rank(p.Kind)
	return i < len(table) && table[i].Severity == Advice
}

// IsWarning reports whether a finding leaves the cluster healthy.
func IsWarning(p *pontoonpb.Problem) bool {
	i := Rank(p.Kind)
	return i < len(table) && table[i].Severity >= Warning
}
