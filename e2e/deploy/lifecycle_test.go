package deploy

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	policyv1 "k8s.io/api/policy/v1"
)

var (
	firstSeed   = flag.Uint64("lifecycle.seed", 1, "first seed of TestSeededLifecycle")
	seedCount   = flag.Uint64("lifecycle.seeds", 1, "number of seeds; -parallel of them run at once")
	stepCount   = flag.Int("lifecycle.steps", len(lifecycleSteps), "number of steps for each seed")
	onlySteps   = flag.String("lifecycle.only", "", "draw only the steps whose names match this `regexp`")
	testedChart = flag.String("lifecycle.chart", chart, "`directory` of the chart")
)

const setsPath = "/apis/apps/v1/namespaces/pontoon/statefulsets"

// TestSeededLifecycle draws what operators do to a release, and what goes wrong. No range may lose quorum, and no write or
// event may be lost. After each step, one upgrade with correct values, or the remedy that its denial names, must give a
// healthy release. Like Helm and Kubernetes, the test waits only for readiness, so replicas still move when a step begins.
//
// A seed repeats the steps, but not their timing.
func TestSeededLifecycle(t *testing.T) {
	only, err := regexp.Compile(*onlySteps)
	must(t, err)
	steps := slices.DeleteFunc(slices.Clone(lifecycleSteps), func(s lifecycleStep) bool { return !only.MatchString(s.name) })
	must(t, expect(len(steps) > 0, "-lifecycle.only matches no step"))
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			if c := startCluster(t); c != nil {
				l := &lifecycle{cluster: c, rand: rand.New(rand.NewPCG(seed, 0))}
				l.test(steps)
			}
		})
	}
}

// lifecycle is the run of one seed.
type lifecycle struct {
	*cluster
	rand *rand.Rand
	// current is the last healthy release, and previous the last one with other values.
	current, previous healthyRelease
}

type healthyRelease struct {
	layout
	revision string
}

func (l *lifecycle) test(steps []lifecycleStep) {
	l.skipBackoff()
	l.converge(pick(l.rand, layout{pods: [...]int{4, 0, 0, 0}}, layout{pods: [...]int{3, 1, 0, 0}}, layout{pods: [...]int{0, 2, 2, 0}}))
	load := l.startPacedWorkload("/load/", 4*time.Second)
	l.addBallast(load)
	var deck []int // so that even a short run has every kind of step
	for i := range *stepCount {
		if len(deck) == 0 {
			deck = l.rand.Perm(len(steps))
		}
		next := steps[deck[0]]
		deck = deck[1:]
		l.step("step %d: %s", i+1, next.name)
		correct := next.run(l)
		l.check(expect(!l.t.Failed(), "step %d has failed", i+1))
		l.converge(correct)
	}
	l.settle(l.current.total())
	load.finish()
}

// addBallast stores 16 MiB, so that copying a node's replicas takes longer than a drain waits between its attempts.
func (l *lifecycle) addBallast(load *workload) {
	source, incompressible := rand.NewChaCha8([32]byte{}), make([]byte, 1<<20)
	for i := range 16 {
		_, _ = source.Read(incompressible)
		l.check(load.retry("put the ballast", func(ctx context.Context) error {
			_, err := load.client.Put(ctx, fmt.Sprintf("%s%x/ballast", load.prefix, i), string(incompressible))
			return err
		}))
	}
}

// skipBackoff makes the StatefulSet controller retry a denied deletion within seconds rather than minutes. Any change of a
// StatefulSet has that effect, so a real cluster can behave in the same way.
func (c *cluster) skipBackoff() {
	sets := startMirror[*appsv1.StatefulSet](c.api, setsPath)
	c.kubelet.wg.Go(func() {
		for sleep(c.t.Context(), 3*time.Second) {
			touch := map[string]any{"metadata": map[string]any{"annotations": map[string]any{"touched": time.Now()}}}
			for _, set := range sets.list() {
				if want := *set.Spec.Replicas; set.Status.UpdatedReplicas != want || set.Status.Replicas != want {
					_ = c.api.request(http.MethodPatch, setsPath+"/"+set.Name, touch, nil) // it only saves time
				}
			}
		}
	})
}

var helmRevision = regexp.MustCompile(`REVISION: (\d+)`)

// converge upgrades to correct values, and checks that the release is healthy as soon as Kubernetes says so.
func (l *lifecycle) converge(to layout) {
	l.t.Helper()
	out := l.insist(upgradeCommand(to.values(), "--wait", "--timeout="+stepTimeout.String())...)
	if to != l.current.layout {
		l.previous = l.current
	}
	l.current = healthyRelease{to, helmRevision.FindStringSubmatch(out)[1]}
	l.eventually(func() error { return l.rolledOut(to.total()) })
	l.awaitBudget(1)
	ranges, err := l.voters()
	l.check(err)
	for _, v := range ranges {
		l.check(expect(len(v.down) == 0 && len(v.up) >= 3, "all pods are ready, but %v", v))
	}
}

// checkVotersKept fails if no StatefulSet has a voter's pod, even if its ranges still have quorum.
func (l *lifecycle) checkVotersKept() {
	l.t.Helper()
	var sets appsv1.StatefulSetList
	l.check(l.api.get(setsPath, &sets))
	kept := map[string]bool{}
	for _, set := range sets.Items {
		for i := range *set.Spec.Replicas {
			kept[fmt.Sprint(set.Name, "-", i)] = set.DeletionTimestamp == nil
		}
	}
	ranges, err := l.voters()
	l.check(err)
	for _, v := range ranges {
		for _, name := range slices.Concat(v.up, v.down) {
			named := strings.HasPrefix(name, "pontoon-") // a node that has just joined may be listed by its ID
			l.check(expect(kept[name] || !named, "no StatefulSet has the pod %s, but %v", name, v))
		}
	}
}

// awaitBudget waits until Kubernetes allows exactly n evictions.
func (c *cluster) awaitBudget(n int32) {
	c.t.Helper()
	c.eventually(func() error {
		var list policyv1.PodDisruptionBudgetList
		c.check(c.api.get("/apis/policy/v1/namespaces/pontoon/poddisruptionbudgets", &list))
		c.check(expect(len(list.Items) == 1, "there are %d disruption budgets", len(list.Items)))
		allowed := list.Items[0].Status.DisruptionsAllowed
		return expect(allowed == n, "the budget allows %d evictions, want %d", allowed, n)
	})
}

func upgradeCommand(values string, flags ...string) []string {
	return append([]string{
		"helm", "upgrade", "--install", "pontoon", *testedChart, "--history-max=0", "--disable-openapi-validation",
		"--values=testdata/lifecycle.yaml", "--set=" + values,
	}, flags...)
}

// try runs a command that may fail.
func (l *lifecycle) try(command ...string) (string, error) {
	l.step("  %s", strings.Join(command, " "))
	out, err := l.run(command[0], command[1:]...)
	if err != nil {
		l.step("  failed: %s", lastLines(out))
	}
	return out, err
}

// The remedies that denials name.
var (
	decommissionRemedy = regexp.MustCompile(`run: pontoon (node decommission [-\w ]+ --yes)`)
	kubectlRemedy      = regexp.MustCompile(`(?:upgrade again|retry) after: (kubectl .*)`)
	// This error is Helm's own, so the manual names the remedy.
	fieldConflict = regexp.MustCompile(`conflict with "kubectl"`)
)

// insist runs a command until it succeeds. Each failure must name a remedy that has not been tried yet.
func (l *lifecycle) insist(command ...string) string {
	l.t.Helper()
	tried := map[string]time.Time{}
	for {
		out, err := l.try(command...)
		if err == nil {
			return out
		}
		decommission, kubectl := decommissionRemedy.FindStringSubmatch(out), kubectlRemedy.FindStringSubmatch(out)
		switch {
		case kubectl != nil && tried[kubectl[1]].IsZero():
			_, err := l.try("sh", "-c", kubectl[1])
			l.check(err)
			tried[kubectl[1]] = time.Now()
		case fieldConflict.MatchString(out) && !slices.Contains(command, "--force-conflicts"):
			command = append(command, "--force-conflicts")
		case decommission != nil && tried[decommission[1]].IsZero():
			l.removeNodes(strings.Fields(decommission[1]))
			tried[decommission[1]] = time.Now()
		case decommission != nil && time.Since(tried[decommission[1]]) < time.Minute:
			time.Sleep(5 * time.Second) // the nodes publish the members with a delay
		default:
			l.check(err)
		}
	}
}

// removeNodes runs a decommission, and waits until Kubernetes shows it, because the chart sees nothing else.
func (l *lifecycle) removeNodes(args []string) {
	l.step("  pontoon %s", strings.Join(args, " "))
	l.check(l.administer(args...))
	l.eventually(func() error {
		ready := slices.ContainsFunc(l.kubelet.nodes(), func(p *pod) bool { return p.isReady() && slices.Contains(args, p.Name) })
		return expect(!ready, "a decommissioned pod is still ready")
	})
}

// administer runs pontoon in a ready pod that its arguments do not name.
func (l *lifecycle) administer(args ...string) error {
	for _, p := range l.kubelet.nodes() {
		if p.isReady() && !slices.Contains(args, p.Name) {
			_, err := p.exec("pontoon", args...)
			return err
		}
	}
	return errors.New("no other pod is ready")
}
