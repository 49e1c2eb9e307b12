package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/peers/official"
)

// suite is one run of etcd's benchmark tool, which prints a report for each of its rows.
type suite struct {
	args []string
	rows []suiteRow
}

type suiteRow struct {
	name   string
	below  string // the line before the report; empty for the first
	events int    // if set, the row is the rate of this many events, and not of requests
	paced  bool   // the tool was given the rate, so the row is the mean latency
}

// officialSuite runs the workloads of etcd's benchmark tool that load does not: hot keys, serializable reads,
// keep-alives and watches.
func officialSuite(o *options) (figures []*figure, err error) {
	p, err := o.pair(o.benchmarkSplits())
	if err != nil {
		return nil, err
	}
	defer p.stop()
	for _, s := range slices.Concat(requestSuites(), watchSuites()) {
		if !strings.Contains(s.rows[0].name, o.only) {
			continue
		}
		rows := make([]*figure, len(s.rows))
		for i, row := range s.rows {
			rows[i] = &figure{Name: row.name, Unit: "/s"}
			if row.paced {
				rows[i].Unit, rows[i].Less = "ms", true
			}
		}
		for round := range o.rounds {
			var values [2][]float64
			for i := range 2 {
				i ^= round % 2
				if values[i], err = s.run(o, []*cluster{p.pontoon, p.etcd}[i]); err != nil {
					return nil, fmt.Errorf("%s: %w", s.rows[0].name, err)
				}
			}
			for i, f := range rows {
				f.add(values[0][i], values[1][i])
			}
		}
		figures = append(figures, rows...)
	}
	return figures, nil
}

func (s suite) run(o *options, c *cluster) (values []float64, err error) {
	run, err := official.Benchmark(must(o.program("benchmark")), c.Cluster, s.args...)
	if err != nil {
		return nil, err
	}
	for _, row := range s.rows {
		report, err := run.Report(row.below)
		switch {
		case err != nil:
			return nil, err
		case row.paced:
			values = append(values, float64(report.Mean)/float64(time.Millisecond))
		case row.events > 0:
			values = append(values, float64(row.events)/report.Total.Seconds())
		default:
			values = append(values, report.PerSecond)
		}
	}
	return values, nil
}

func requestSuites() (out []suite) {
	for _, r := range []struct {
		name      string
		args      []string
		many, one int // requests
	}{
		{"put of one key", []string{"put", fmt.Sprint("--val-size=", valueBytes)}, 60_000, 3000},
		{"serializable get", []string{"range", heldKey, "--consistency=s"}, 100_000, 10_000},
		{"lease keep-alive", []string{"lease-keepalive"}, 60_000, 3000},
	} {
		out = append(out, suite{
			slices.Concat(r.args, []string{"--conns=100", "--clients=1000", fmt.Sprint("--total=", r.many)}),
			[]suiteRow{{name: r.name + ", 1000 clients"}},
		}, suite{
			slices.Concat(r.args, []string{"--conns=1", "--clients=1", fmt.Sprint("--total=", r.one)}),
			[]suiteRow{{name: r.name + ", 1 client"}},
		})
	}
	return out
}

func watchSuites() []suite {
	args := func(s string) []string { return strings.Fields(s + " --conns=100 --clients=1000") }
	const received = "Watch events received summary:"
	return []suite{
		{args("watch --streams=10 --watch-per-stream=100 --put-total=5000"), []suiteRow{
			{name: "watch, 1,000 of one key: events", below: received, events: 1000 * 5000},
		}},
		{args("watch --streams=100 --watch-per-stream=100 --watched-key-total=10000 --key-space-size=10000 " +
			"--sequential-keys --put-total=100000"), []suiteRow{
			{name: "watch, 10,000 of a key each: create", below: "Watch creation summary:"},
			{name: "watch, 10,000 of a key each: events", below: received, events: 100_000},
		}},
		{args("watch-latency --put-rate=200 --put-total=2000 --val-size=256"), []suiteRow{
			{name: "watch latency: put", below: "Put summary:", paced: true},
			{name: "watch latency: from the response to the event", below: "Watch events summary:", paced: true},
		}},
		{args("watch-get --streams=10 --watchers=10000 --events=100"), []suiteRow{
			{name: "watch of old events: events", below: "Get during watch summary:", events: 100 * 10_000},
		}},
	}
}
