package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// readmePart is a run of another mode, from which the README takes some figures.
type readmePart struct {
	title, mode string
	flags       string
	quickFlags  string // override flags, for a trial that only shows that the part works
	rounds      int
	rows        []string // the figures' names, up to an optional colon
}

// readmeParts leaves out the store of 3 GB and the chart of the mode scale, which take half an hour or more each.
var readmeParts = []readmePart{{
	title: "Cached reads of an apiserver", mode: "cached", rounds: 1,
	quickFlags: "-time 500ms",
	rows:       []string{"cached read, median"},
}, {
	title: "Failover", mode: "failover", rounds: 2,
	rows: []string{"leader killed", "leader frozen", "leader stopped", "follower killed"},
}, {
	title: "An application before and after its keys split", mode: "apps", rounds: 3,
	flags: "-only create -size 4800 -warm 500ms -time 2s", quickFlags: "-warm 0 -time 200ms",
	rows: []string{
		"create@1, unsplit", "create@16, unsplit", "create@200, unsplit",
		"create@1, 24 ranges", "create@16, 24 ranges", "create@200, 24 ranges",
	},
}, {
	title: "Latency with spread leaders", mode: "distance", rounds: 1,
	flags: "-only idle -rtt 20ms -flags=--leader-policy=spread", quickFlags: "-rtt 1ms",
	rows: []string{"idle, leader"},
}}

// readmeRoundMax ends a part that hangs.
const readmeRoundMax = 8 * time.Minute

// readme measures the README's figures. It prints and saves each part's at once, and so returns none. Missed goals do
// not fail it, because it reports losses too.
func readme(o *options) ([]*figure, error) {
	var names []string
	for _, p := range readmeParts {
		names = append(names, p.mode)
	}
	if err := o.checkOnly(names...); err != nil {
		return nil, err
	}
	return nil, o.publish(os.Stdout, o.runPart)
}

// publish measures the selected parts, and continues after one that fails.
func (o *options) publish(w io.Writer, measure func(args []string, rounds int) ([]*figure, error)) error {
	var all []*figure
	var failed, unsaved error
	for _, p := range readmeParts {
		if !o.selected(p.mode) {
			continue
		}
		if o.quick {
			p.flags, p.rounds = p.flags+" "+p.quickFlags, 1
		}
		p.rounds = min(p.rounds, o.rounds)
		args := strings.Fields(fmt.Sprintf("%s %s -rounds %d", p.mode, p.flags, p.rounds))
		fmt.Fprintf(w, "## %s\n\n    go run ./speed %s\n\n", p.title, strings.Join(args, " "))
		began := time.Now()
		figures, err := measure(args, p.rounds)
		if err == nil {
			err = p.printTable(w, figures)
		}
		if err != nil {
			fmt.Fprintf(w, "**Failed:** %v\n\n", err)
			failed = errors.Join(failed, fmt.Errorf("%w; repeat this part with -only %s", err, p.mode))
		}
		fmt.Fprintf(w, "This took %.0f s.\n\n", time.Since(began).Seconds())
		all = append(all, figures...)
		unsaved = o.write(all)
	}
	return errors.Join(failed, unsaved)
}

// runPart runs a mode in a child process, because a failed request ends the process that measures.
func (o *options) runPart(args []string, rounds int) ([]*figure, error) {
	saved := filepath.Join(o.dir, args[0]+".json")
	args = append(args, "-json", saved, "-bin", must(o.program("pontoon")), "-etcd", must(o.program("etcd")))
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rounds)*readmeRoundMax)
	defer cancel()
	cmd := exec.CommandContext(ctx, must(os.Executable()), args...)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	// SIGTERM lets the child remove its cgroups and data.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, time.Minute
	exit := cmd.Run() // also an error if it has only missed a goal
	figures, err := readFigures(saved)
	if err != nil && exit != nil {
		err = fmt.Errorf("failed to run %s: %w", args[0], exit)
	}
	return figures, err
}

// printTable prints the part's rows as Markdown. It returns an error if any is missing, incomplete or invalid.
func (p readmePart) printTable(w io.Writer, figures []*figure) (err error) {
	fmt.Fprint(w, "| Figure | Pontoon | etcd | Ratio | Ratio by round | Notes |\n|---|---|---|---|---|---|\n")
	for _, row := range p.rows {
		found := slices.DeleteFunc(slices.Clone(figures), func(f *figure) bool { return !strings.HasPrefix(f.Name+":", row+":") })
		if len(found) == 0 {
			err = errors.Join(err, fmt.Errorf("%s was not measured", row))
		}
		for _, f := range found {
			ratio, _ := f.ratio()
			fmt.Fprintf(w, "| %s | %s %s | %s %s | %.2f | %.2f | %s |\n", f.Name, number(median(f.A)), f.Unit,
				number(median(f.B)), f.Unit, ratio, f.ratios(), strings.Trim(f.Note+"; "+f.Invalid, "; "))
			if len(f.A) < p.rounds {
				err = errors.Join(err, fmt.Errorf("%s has %d of %d rounds", f.Name, len(f.A), p.rounds))
			}
			if f.Invalid != "" {
				err = errors.Join(err, fmt.Errorf("%s does not count: %s", f.Name, f.Invalid))
			}
		}
	}
	for _, f := range figures {
		if f.Name == dataFigure || f.Name == rangesFigure {
			fmt.Fprintf(w, "| %s | %s | | | | %s |\n", f.Name, f.side(f.A), f.Note)
		}
	}
	fmt.Fprintln(w)
	return err
}
