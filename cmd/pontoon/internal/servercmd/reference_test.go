package servercmd

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/spf13/pflag"
)

// TestConfigurationReference fails if a flag of the server is missing from the reference.
func TestConfigurationReference(t *testing.T) {
	o := newServerOptions()
	var page golden.Page
	page.Printf("# Configuration reference")
	page.Printf("`pontoon server` takes each setting from the first of these that has it:")
	page.Printf("1. The YAML file of `--config-file`, in etcd's format. With it, flags and variables are ignored.\n" +
		"2. A flag, such as `--data-dir`.\n" +
		"3. The environment: `PONTOON_DATA_DIR`, then `ETCD_DATA_DIR`.")
	page.Printf("Settings that apply to the whole cluster are in the [cluster settings reference](settings.md).")
	for _, g := range o.groups {
		page.Printf("## %s", g.title)
		cmdtest.ListFlags(&page, cmdtest.Flags(g.flags))
	}
	page.Printf("## Flags of etcd that have no effect")
	page.Printf("The server ignores these with a warning, or refuses to start if ignoring one would be unsafe.")
	page.Table("Flags", "Handling", "Reason")
	inert := map[string]bool{}
	for _, first := range inertFlags {
		if inert[first.name] {
			continue
		}
		var names []string
		for _, f := range inertFlags {
			if f.why == first.why && f.refuse == first.refuse {
				inert[f.name] = true
				names = append(names, golden.Code("--"+f.name))
			}
		}
		handling := map[bool]string{false: "ignored", true: "rejected"}[first.refuse]
		page.Row(strings.Join(names, ", "), handling, golden.Prose(first.why))
	}
	page.Printf("## Aliases")
	page.Table("Name in etcd 3.5", "Current name")
	o.flags.VisitAll(func(f *pflag.Flag) {
		current, isAlias := strings.CutPrefix(f.Name, "experimental-")
		switch {
		case inert[f.Name] || !f.Hidden:
		case isAlias:
			page.Row(golden.Code("--"+f.Name), golden.Code("--"+current))
		default:
			t.Errorf("--%s is hidden, so the reference lacks it", f.Name)
		}
	})
	page.Check(t, "configuration.md")
}

// metric is a row of the metrics reference.
type metric struct {
	kind, help string
	labels     []string
}

// describing is a registry that also notes the metrics that have no sample yet, which a scrape leaves out.
type describing struct {
	*prometheus.Registry
	metrics map[string]metric
}

var descriptor = regexp.MustCompile(
	`fqName: "(\w+)", help: ("(?:[^"\\]|\\.)*"), .*constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}`)

func (d describing) Register(c prometheus.Collector) error {
	descs := make(chan *prometheus.Desc)
	go func() { c.Describe(descs); close(descs) }()
	for desc := range descs {
		m := descriptor.FindStringSubmatch(desc.String())
		if m == nil {
			return fmt.Errorf("failed to parse %s", desc)
		}
		help, err := strconv.Unquote(m[2])
		if err != nil || help == "" {
			return fmt.Errorf("%s has no help text", m[1])
		}
		constant := regexp.MustCompile(`="[^"]*"`).ReplaceAllString(m[3], "")
		row := metric{kind: "gauge", help: help, labels: strings.FieldsFunc(constant+","+m[4], func(r rune) bool { return r == ',' })}
		// A descriptor has no type. One histogram is part of a larger collector, and a single node never samples it.
		if _, ok := c.(prometheus.ObserverVec); ok || m[1] == "etcd_network_peer_round_trip_time_seconds" {
			row.kind = "histogram"
		} else if strings.HasSuffix(m[1], "_total") {
			row.kind = "counter"
		}
		d.metrics[m[1]] = row
	}
	return d.Registry.Register(c)
}

func (d describing) MustRegister(all ...prometheus.Collector) {
	for _, c := range all {
		if err := d.Register(c); err != nil {
			panic(err)
		}
	}
}

// nodeMetrics returns all metrics that a running node has registered or serves.
func nodeMetrics(t *testing.T) map[string]metric {
	cfg, err := devNode(&devOptions{nodes: 1}, t.TempDir(), 0, &devLayout{PeerPorts: []int{0}})
	if err != nil {
		t.Fatal(err)
	}
	registry := describing{node.NewRegistry("test"), map[string]metric{}}
	cfg.Registerer, cfg.Gatherer, cfg.ExtensiveMetrics = registry, registry, true
	cfg.InitialCluster = []node.Member{{Name: cfg.Name, PeerURLs: []string{cfg.AdvertisePeerURLs[0].String()}}}
	n, err := node.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = n.Close() }()
	if err := n.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-n.Ready()
	resp, err := http.Get("http://" + n.ClientAddr() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for name, f := range families {
		row := metric{kind: strings.ToLower(f.GetType().String()), help: f.GetHelp()}
		for _, l := range f.GetMetric()[0].GetLabel() {
			row.labels = append(row.labels, l.GetName())
		}
		registry.metrics[name] = row
	}
	return registry.metrics
}

// TestMetricsReference fails if a metric is missing from the reference.
func TestMetricsReference(t *testing.T) {
	metrics := nodeMetrics(t)
	var page golden.Page
	page.Printf("# Metrics reference")
	page.Printf("Each node serves these at `/metrics`, beside the standard `go_*` and `process_*` metrics. A metric with " +
		"labels appears with its first sample. " +
		"[Monitoring](../operate/monitoring.md) has the dashboard and the alerts.")
	for _, own := range []bool{true, false} {
		page.Printf("## %s", map[bool]string{true: "Pontoon metrics", false: "Metrics under etcd's names"}[own])
		page.Table("Metric and labels", "Type", "Description")
		for _, name := range slices.Sorted(maps.Keys(metrics)) {
			prefix, _, _ := strings.Cut(name, "_")
			if m := metrics[name]; prefix != "go" && prefix != "process" && prefix != "os" && (prefix == "pontoon") == own {
				if len(m.labels) > 0 {
					name += "{" + strings.Join(slices.Sorted(slices.Values(m.labels)), ",") + "}"
				}
				page.Row(golden.Code(name), m.kind, golden.Prose(m.help))
			}
		}
	}
	page.Check(t, "metrics.md")
}
