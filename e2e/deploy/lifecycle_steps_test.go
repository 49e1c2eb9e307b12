package deploy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// lifecycleStep acts on a healthy release, and returns the correct values for the upgrade that follows. What it draws
// must not depend on the cluster's responses, or the seed would not repeat it.
type lifecycleStep struct {
	name string
	run  func(*lifecycle) layout
}

var lifecycleSteps = []lifecycleStep{
	{"upgrade", (*lifecycle).upgradeImage},
	{"resize", (*lifecycle).resize},
	{"pools", (*lifecycle).changePools},
	{"wrong-zone", (*lifecycle).misspellZone},
	{"wrong-image", (*lifecycle).misspellImage},
	{"rollback", (*lifecycle).rollBack},
	{"kubectl-scale", (*lifecycle).kubectlScale},
	{"drain", (*lifecycle).drainTwo},
	{"lost-volume", (*lifecycle).destroyVolume},
}

// There are always more nodes than replicas.
const minPods, maxPods = 4, 7

// layout has the values that the steps change.
type layout struct {
	pods  [1 + len(zones)]int // by StatefulSet: the one outside pools, and a pool for each zone
	image int                 // all tags have the same files
}

func setName(set int) string {
	if set == 0 {
		return "pontoon"
	}
	return "pontoon-" + zones[set-1:set]
}

func (v layout) names() (names []string) {
	for set, n := range v.pods {
		for i := range n {
			names = append(names, fmt.Sprint(setName(set), "-", i))
		}
	}
	return names
}

func (v layout) total() int { return len(v.names()) }

func (v layout) values() string {
	text := fmt.Sprintf("image.tag=build%d,replicaCount=%d", v.image, v.pods[0])
	for i, n := range v.pods[1:] {
		if n > 0 {
			text += fmt.Sprintf(",pools.%[1]c.zone=%[1]c,pools.%[1]c.replicaCount=%d", zones[i], n)
		}
	}
	return text
}

// layoutChange counts the StatefulSets that differ between two layouts, and the pods that both have.
type layoutChange struct{ added, removed, resized, keptPods int }

func (v layout) changeTo(next layout) (c layoutChange) {
	for set, before := range v.pods {
		after := next.pods[set]
		c.keptPods += min(before, after)
		switch {
		case before == after:
		case before == 0:
			c.added++
		case after == 0:
			c.removed++
		default:
			c.resized++
		}
	}
	return c
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// drawLayout returns a layout that one upgrade can reach by a wanted change, or the current one if it finds no other.
func (l *lifecycle) drawLayout(wanted func(layoutChange) bool) layout {
	for range 10000 {
		next := l.current.layout
		next.pods = [...]int{pick(l.rand, 0, 3, 4, 5), l.rand.IntN(3), l.rand.IntN(3), l.rand.IntN(3)}
		change, n := l.current.changeTo(next), next.total()
		// Small clusters are faster, and leave room for new pools.
		if n >= minPods && n <= minPods+l.rand.IntN(maxPods-minPods+1) && change.keptPods >= 3 && wanted(change) {
			return next
		}
	}
	return l.current.layout
}

func (l *lifecycle) resize() layout {
	return l.drawLayout(func(c layoutChange) bool { return c.resized == 1 && c.added+c.removed == 0 })
}

func (l *lifecycle) changePools() layout {
	return l.drawLayout(func(c layoutChange) bool { return c.added+c.removed > 0 })
}

// upgradeImage starts a rollout, which may compete with a drain or be reverted halfway.
func (l *lifecycle) upgradeImage() layout {
	next := l.current.layout
	next.image++
	machine := l.drawMachine()
	l.insist(upgradeCommand(next.values())...)
	time.Sleep(time.Duration(l.rand.Int64N(int64(5 * time.Second))))
	if pick(l.rand, true, false) {
		l.startDrain(machine)()
	}
	return pick(l.rand, next, next, l.current.layout)
}

// upgradeWithTypo upgrades to values with which a pod cannot start.
func (l *lifecycle) upgradeWithTypo(values string, timeout time.Duration) {
	flags := pick(l.rand, "--wait", "--rollback-on-failure") + pick(l.rand, "", " --cleanup-on-fail", " --cleanup-on-fail")
	_, err := l.try(upgradeCommand(values, append(strings.Fields(flags), "--timeout="+timeout.String())...)...)
	l.check(expect(err != nil, "the upgrade has succeeded with %s", values))
	l.checkVotersKept()
}

// misspellZone adds a pool in a zone without machines, and pods in other pools, which get replicas before Helm gives up.
// The operator then corrects the zone, or drops the change.
func (l *lifecycle) misspellZone() layout {
	next, wrong := l.current.layout, byte('x') // an extra pool, unless a zone's own is drawn
	for _, i := range l.rand.Perm(len(zones)) {
		before := next.pods[i+1]
		next.pods[i+1] += min(pick(l.rand, 1, 2), 2-before, maxPods-next.total())
		if before == 0 {
			wrong = pick(l.rand, wrong, wrong, zones[i])
		}
	}
	l.upgradeWithTypo(next.values()+fmt.Sprintf(",pools.%[1]c.zone=nowhere,pools.%[1]c.replicaCount=1", wrong), 15*time.Second)
	return pick(l.rand, next, l.current.layout)
}

// misspellImage stops a rollout at its first pod, sometimes in an upgrade that also changes the pools.
func (l *lifecycle) misspellImage() layout {
	next := pick(l.rand, l.current.layout, l.changePools())
	l.upgradeWithTypo(next.values()+",image.tag="+missingTag, 10*time.Second)
	return pick(l.rand, next, l.current.layout)
}

func (l *lifecycle) rollBack() layout {
	if l.previous.revision == "" {
		l.converge(l.changePools())
	}
	return l.bypassHooks(l.previous.layout, "helm", "rollback", "pontoon", l.previous.revision, "--history-max=0")
}

func (l *lifecycle) kubectlScale() layout {
	next := l.drawLayout(func(c layoutChange) bool { return c.resized+c.removed == 1 && c.added == 0 })
	for set, n := range next.pods {
		command := []string{"kubectl", "scale", "statefulset", setName(set), fmt.Sprint("--replicas=", n)}
		if n > l.current.pods[set] && slices.Contains(l.current.pods[:], 1) {
			denial, _ := l.try(command...)
			l.check(expect(strings.Contains(denial, "as spare"), "the pods have outgrown a fixed budget: %s", denial))
		} else if n != l.current.pods[set] {
			return l.bypassHooks(next, command...)
		}
	}
	return next
}

// bypassHooks changes the layout with a command that decommissions no node. The operator follows a denial's remedy or
// ignores it, and then updates the values or forgets to.
func (l *lifecycle) bypassHooks(next layout, command ...string) layout {
	if pick(l.rand, true, false) {
		l.insist(command...)
	} else {
		_, _ = l.try(command...)
	}
	l.checkVotersKept()
	return pick(l.rand, next, l.current.layout)
}

// drawMachine returns a machine that runs a pod of the healthy release.
func (l *lifecycle) drawMachine() string {
	return l.kubelet.pod(pick(l.rand, l.current.names()...)).Spec.NodeName
}

// startDrain drains a machine. finish waits for the evictions, but not for the new pods, and uncordons it.
func (l *lifecycle) startDrain(machine string) (finish func()) {
	l.step("  kubectl drain %s", machine)
	result := make(chan error, 1)
	l.kubelet.wg.Go(func() {
		_, err := l.run("kubectl", "drain", machine, "--delete-emptydir-data", "--timeout="+stepTimeout.String())
		result <- err
	})
	return func() {
		l.check(<-result)
		l.api.must("uncordon", machine)
	}
}

func (l *lifecycle) drainTwo() layout {
	first, second := l.drawMachine(), l.drawMachine()
	finish := l.startDrain(first)
	l.startDrain(second)()
	finish()
	return l.current.layout
}

// destroyVolume replaces a volume as the manual describes, while a drain or a rollout waits for the pod.
func (l *lifecycle) destroyVolume() layout {
	next, names := l.current.layout, l.current.names()
	// The first three pods join in another way than the others, so the last one gets more than its share.
	name := pick(l.rand, names[len(names)-1], pick(l.rand, names...))
	others := slices.DeleteFunc(names, func(other string) bool { return other == name })
	machine := l.kubelet.pod(pick(l.rand, others...)).Spec.NodeName
	l.step("  %s loses its volume", name)
	rejections := func() int { return strings.Count(l.kubelet.log(name), "has already been bootstrapped") }
	before := rejections()
	l.kubelet.exitsExpected.Store(true)
	defer l.kubelet.exitsExpected.Store(false)
	l.replaceVolumes(name)
	l.eventually(func() error { return expect(rejections() > before, "%s is not rejected", name) })
	l.awaitBudget(0)
	finish := func() {}
	if pick(l.rand, true, true, false) {
		finish = l.startDrain(machine)
	} else {
		next.image++
		l.insist(upgradeCommand(next.values())...)
	}
	l.eventually(func() error { return l.administer("node", "decommission", name, "--lost", "--yes", "--no-wait") })
	l.eventually(func() error {
		p := l.kubelet.pod(name)
		return expect(p != nil && p.isReady(), "%s is not ready", name)
	})
	finish()
	return next
}
