package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const chart = "../../deploy/helm/pontoon"

// helmTemplate renders a chart, by default into the namespace pontoon.
func helmTemplate(t *testing.T, chart, release string, flags ...string) (string, error) {
	t.Helper()
	needPrograms(t, "helm")
	args := append([]string{"template", release, chart, "--namespace=pontoon", "--kube-version=1.30.0"}, flags...)
	out, err := exec.CommandContext(t.Context(), "helm", args...).Output()
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		err = fmt.Errorf("helm %s: %w\n%s", strings.Join(args, " "), err, exit.Stderr)
	}
	return string(out), err
}

// render returns the objects of the release pontoon.
func render(t *testing.T, flags ...string) []any {
	t.Helper()
	text, err := helmTemplate(t, chart, "pontoon", flags...)
	if err != nil {
		t.Fatal(err)
	}
	return decode(t, text)
}

// TestChartValues sets the values that are off by default, under another name and namespace.
func TestChartValues(t *testing.T) {
	text, err := helmTemplate(t, chart, "store", "--namespace=prod", "--values=testdata/values.yaml")
	if err != nil {
		t.Fatal(err)
	}
	objects := decode(t, text)
	set := find[*appsv1.StatefulSet](objects)[0]
	checkNames(t, objects, set)
	env := variables(t, set)
	for _, want := range []string{
		"PONTOON_JOIN=$(SCHEME)://store-peers.$(POD_NAMESPACE).svc:2380", "SCHEME=https", "PONTOON_LEADER_POLICY=spread",
		"PONTOON_QUOTA_BACKEND_BYTES=8589934592", "AWS_REGION=eu-west-1", "PONTOON_INITIAL_CLUSTER_TOKEN=store.$(POD_NAMESPACE)",
	} {
		if !slices.Contains(env, want) {
			t.Errorf("no %s in %q", want, env)
		}
	}
	pod, job := set.Spec.Template.Spec, find[*batchv1.Job](objects)[0].Spec.Template.Spec
	for _, c := range []struct {
		got  any
		want string
	}{
		{set.Spec.Replicas, `9`},
		{pod.Containers[0].Resources, `{"limits":{"memory":"8Gi"},"requests":{"cpu":"500m","memory":"8Gi"}}`},
		{set.Spec.VolumeClaimTemplates, `{"storage":"1Ti"}},"storageClassName":"fast"`},
		{pod.TopologySpreadConstraints, `"ScheduleAnyway"`},
		{pod.Affinity.NodeAffinity, `["a","b","c"]`},
		{pod.Affinity.PodAntiAffinity, `"preferredDuring`},
		{pod.Containers[0].EnvFrom, `"s3"`},
		{job.Containers[0].EnvFrom, `"s3"`},
		{job.Containers[0].Args, `"s3://b/p?region=eu-west-1","--every","1m","--full","7d","--keep","30d","--recipient","age1a"]`},
		{set.Spec.Selector, `{"matchLabels":{"app.kubernetes.io/name":"store"}}`}, // as in 0.3.0
		{set.Labels, `"cost":"storage"`},
		{set.Spec.Template.Labels, `"cost":"storage","tier":"data"`},
		{find[*certmanagerv1.Certificate](objects)[1].Spec.IssuerRef, `"ClusterIssuer"`},
		{find[*certmanagerv1.Certificate](objects)[2].Spec.IssuerRef, `"store-ca"`},
		{job.Tolerations, `"dedicated"`},
		{job.ImagePullSecrets, `"registry"`},
		{job.ServiceAccountName, `"backups"`},
		{find[*certmanagerv1.Certificate](objects), `"*.store-peers.prod.svc","store","localhost","kv.example.com"`},
		{find[*monitoringv1.PrometheusRule](objects)[0].Labels, `"release":"prometheus"`},
		{find[*monitoringv1.PodMonitor](objects)[0].Spec.Selector, `"store"`},
		{find[*admissionv1.ValidatingAdmissionPolicyBinding](objects), `"policyName":"store.prod-rollout"`},
		{json.RawMessage(find[*corev1.ConfigMap](objects)[0].Data["pontoon.json"]), `"panels"`},
	} {
		if got, err := json.Marshal(c.got); err != nil || !strings.Contains(string(got), c.want) {
			t.Errorf("no %s in %s: %v", c.want, got, err)
		}
	}
}

// variables returns the variables of a set's nodes as NAME=VALUE, and checks that none is repeated.
func variables(t *testing.T, set *appsv1.StatefulSet) (env []string) {
	t.Helper()
	seen := map[string]bool{}
	for _, v := range set.Spec.Template.Spec.Containers[0].Env {
		if seen[v.Name] {
			t.Errorf("%s sets %s twice", set.Name, v.Name)
		}
		seen[v.Name], env = true, append(env, v.Name+"="+v.Value)
	}
	return env
}

func TestChartOverridesVariables(t *testing.T) {
	env := variables(t, find[*appsv1.StatefulSet](render(t, "--set=tls.enabled=true,config.client-cert-auth=false",
		"--set=config.node-labels=region=eu,extraEnv[0].name=ZONE,extraEnv[0].value=z"))[0])
	zone, labels := slices.Index(env, "ZONE=z"), slices.Index(env, "PONTOON_NODE_LABELS=zone=$(ZONE),region=eu")
	if zone < 0 || labels < zone || !slices.Contains(env, "PONTOON_CLIENT_CERT_AUTH=false") {
		t.Errorf("got %q", env)
	}
}

func TestChartPools(t *testing.T) {
	objects := render(t, "--values=testdata/pools.yaml")
	got := map[string]string{}
	for _, set := range find[*appsv1.StatefulSet](objects) {
		checkNames(t, objects, set)
		spec, _ := json.Marshal(set.Spec)
		got[set.Name] = fmt.Sprintf("%q %s %v", variables(t, set), spec, find[*corev1.ConfigMap](objects)[0].Data)
	}
	for name, wants := range map[string][]string{
		"pontoon-a":      {`"ZONE=a"`, `"values":["a"]`, `"replicas":2`, `"storage":"100Gi"`, `LABELS=zone=$(ZONE)"`},
		"pontoon-events": {`"ZONE="`, `,role=events"`, `"replicas":3`, `"storage":"20Gi"`, `"cpu":"4"`},
	} {
		for _, want := range append(wants, "CLUSTER:pontoon-a-0=", ", pontoon-b-0=", ", pontoon-c-0=") {
			if !strings.Contains(got[name], want) {
				t.Errorf("%s has no %s: %s", name, want, got[name])
			}
		}
	}
	if len(got) != 4 {
		t.Errorf("got %d sets, want 4", len(got))
	}
}

// TestChartKeepsPods: other pools and the policies are not part of a pool's pods, so they cause no rollout.
func TestChartKeepsPods(t *testing.T) {
	pods := func(values string) corev1.PodTemplateSpec {
		sets := find[*appsv1.StatefulSet](render(t, "--set=pools.z.replicaCount=3,"+values))
		return sets[len(sets)-1].Spec.Template
	}
	want := pods("replicaCount=3")
	for _, values := range []string{"replicaCount=0,pools.a.replicaCount=1", "admissionPolicy.enabled=false"} {
		if got := pods(values); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v\nwant %v", values, &got, &want)
		}
	}
}

// TestClusterReleasedValues: with the values of the latest release, the pods, their certificates and their network are unchanged.
// It only renders the charts, but has this name because the stage "chart" provides the release.
func TestClusterReleasedValues(t *testing.T) {
	source := *releasedDir
	if source == "" {
		cannot(t, "needs -released; see .ci/chart")
	}
	specs := func(chart, flag string) (all []any) {
		text, err := helmTemplate(t, chart, "pontoon", "--set=image.tag=same", flag)
		must(t, err)
		for _, object := range decode(t, text) {
			switch o := object.(type) {
			case *appsv1.StatefulSet, *corev1.Service, *networkingv1.NetworkPolicy, *certmanagerv1.Certificate, *certmanagerv1.Issuer:
				all = append(all, reflect.ValueOf(o).Elem().FieldByName("Spec").Interface())
			case *batchv1.Job:
				all = append(all, o.Spec.Template.Spec.Volumes)
			}
		}
		return all
	}
	released := filepath.Join(source, "deploy/helm/pontoon")
	for _, file := range []string{"deploy/helm/pontoon/values.yaml", "e2e/deploy/testdata/values.yaml", "e2e/deploy/testdata/pools.yaml"} {
		flag := "--values=" + filepath.Join(source, file)
		if got, want := specs(chart, flag), specs(released, flag); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v\nwant %+v", file, got, want)
		}
	}
}

func TestChartReplacesDefaults(t *testing.T) {
	objects := render(t, "--set=podSecurityContext.runAsNonRoot=true,securityContext.privileged=false,backup.location=s3://b",
		"--set=nodeSelector.disk=nvme,pools.a.replicaCount=1,pools.a.nodeSelector.role=events,pools.b.replicaCount=1",
		"--set-json=pools.b.nodeSelector={}")
	pods := []corev1.PodSpec{find[*batchv1.Job](objects)[0].Spec.Template.Spec}
	for _, set := range find[*appsv1.StatefulSet](objects) {
		pods = append(pods, set.Spec.Template.Spec)
	}
	for i, selector := range []string{`{"disk":"nvme"}`, `{"disk":"nvme"}`, `{"role":"events"}`, `null`} {
		got, _ := json.Marshal([]any{pods[i].SecurityContext, pods[i].Containers[0].SecurityContext, pods[i].NodeSelector})
		if want := `[{"runAsNonRoot":true},{"privileged":false},` + selector + `]`; string(got) != want {
			t.Errorf("pod %d: got %s, want %s", i, got, want)
		}
	}
}

// TestChartTrafficDistribution: the value applies only to the Service for clients.
func TestChartTrafficDistribution(t *testing.T) {
	for _, s := range find[*corev1.Service](render(t, "--set=trafficDistribution=PreferClose")) {
		got := s.Spec.TrafficDistribution
		if set := got != nil && *got == "PreferClose"; set != (s.Spec.ClusterIP != corev1.ClusterIPNone) {
			t.Errorf("%s: got %v", s.Name, &s.Spec)
		}
	}
}

// TestChartUsersFrom: the choice reaches pods that fail for lack of it, so it must not be in their template.
func TestChartUsersFrom(t *testing.T) {
	const variable = "PONTOON_IMPORT_USERS_FROM"
	for values, want := range map[string]string{
		"restore.location=s3://b,restore.usersFrom=later":   "later",
		"restore.location=s3://b,restore.usersFrom=earlier": "earlier",
		"restore.location=s3://b":                           "",
		"restore.usersFrom=later":                           "",
	} {
		objects := render(t, "--set", values)
		settings := find[*corev1.ConfigMap](objects)[0]
		if got, set := settings.Data[variable]; got != want || set != (want != "") {
			t.Errorf("%s: got %v", values, settings.Data)
		}
		node := find[*appsv1.StatefulSet](objects)[0].Spec.Template.Spec.Containers[0]
		readsSettings := slices.ContainsFunc(node.EnvFrom, func(from corev1.EnvFromSource) bool {
			return from.ConfigMapRef != nil && from.ConfigMapRef.Name == settings.Name
		})
		overrides := slices.ContainsFunc(node.Env, func(v corev1.EnvVar) bool { return v.Name == variable })
		if !readsSettings || overrides {
			t.Errorf("%s: the nodes do not get %s from the ConfigMap %s", values, variable, settings.Name)
		}
	}
	_, err := helmTemplate(t, chart, "pontoon", "--set=restore.location=s3://b,restore.usersFrom=both")
	if err == nil || !strings.Contains(err.Error(), "usersFrom") {
		t.Errorf("an invalid choice: %v", err)
	}
}

// TestChartWithoutMembers: nodes that do not publish get no permissions, and are told so.
func TestChartWithoutMembers(t *testing.T) {
	for _, values := range []string{"image.tag=0.4.0", "image.tag=0.5.0", "publishMembers.enabled=false", "admissionPolicy.enabled=false"} {
		objects := render(t, "--set", values)
		if data := find[*corev1.ConfigMap](objects)[0].Data; data["MEMBER_PUBLISHING"] != "disabled" {
			t.Errorf("%s: got %v", values, data)
		}
		if len(find[*rbacv1.Role](objects)) > 0 {
			t.Errorf("%s: the pods get permissions", values)
		}
	}
}

// TestChartAsDependency uses a copy of the chart's directory twice in a parent chart.
func TestChartAsDependency(t *testing.T) {
	parent := t.TempDir()
	if err := errors.Join(
		os.CopyFS(filepath.Join(parent, "charts/pontoon"), os.DirFS(chart)),
		os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(`{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [
  {name: pontoon, version: "*", condition: pontoon.enabled}, {name: pontoon, version: "*", alias: cache}]}`), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	text, err := helmTemplate(t, parent, "shop", "--set=pontoon.enabled=true,global.domain=example.com",
		"--set=pontoon.tls.enabled=true,pontoon.monitoring.enabled=true,pontoon.monitoring.dashboard=true,cache.backup.location=s3://b")
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(text, "{app.kubernetes.io/name: shop}") {
		t.Error("the chart selects the parent's pods")
	}
	byName := map[string][]any{}
	for _, o := range find[metav1.Object](decode(t, text)) {
		name := o.GetLabels()["app.kubernetes.io/name"]
		if name != "shop-pontoon" && name != "shop-cache" || !strings.HasPrefix(o.GetName(), name) ||
			o.GetLabels()["app.kubernetes.io/instance"] != "shop" {
			t.Fatalf("%T %s has the labels %v", o, o.GetName(), o.GetLabels())
		}
		byName[name] = append(byName[name], o)
	}
	for _, name := range []string{"shop-pontoon", "shop-cache"} {
		checkNames(t, byName[name], find[*appsv1.StatefulSet](byName[name])[0])
	}
}

func TestChartFilesAreCurrent(t *testing.T) {
	for _, name := range []string{"dashboard.json", "rules.yml"} {
		if out, err := exec.Command("diff", "-u", chart+"/files/"+name, "../../deploy/monitoring/"+name).CombinedOutput(); err != nil {
			t.Errorf("%v; run make generate\n%s", err, out)
		}
	}
}

func TestChartRejectsInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"replicaCount=2":               "replicaCount",
		"replicas=5":                   "replicas",
		"trafficDistribution=Local":    "trafficDistribution",
		"size.memory=2m":               "memory",
		"backup.every=daily":           "every",
		"backup.location=/tmp":         "location",
		"backup.location=/mnt/backups": "set backup.volumeClaim",
		"config.data-dir=/tmp":         "data-dir",
		"pools.a.zone=a":               "replicaCount",

		"auth.enabled=true":                   "set auth.rootPasswordSecret",
		"tls.peerCA=own":                      "peerCA",
		"networkPolicy.namespaceSelector.a=b": "namespaceSelector",

		"image.tag=0.9.0,auth.enabled=true,auth.rootPasswordSecret=a": "0.10.0 or later",
		"image.tag=0.9.0,tls.enabled=true,tls.peerCA=prepare":         "0.10.0 or later",

		"replicaCount=0,pools.a.replicaCount=2":           "at least 3",
		"pools.a.replicaCount=1,pools.a.config.name=x":    "name",
		"restore.location=/mnt/backups":                   "set backup.volumeClaim",
		"restore.location=s3://b,replicaCount=6":          "set restore.replicas",
		"restore.location=s3://b/,backup.location=s3://b": "new history",
	} {
		_, err := helmTemplate(t, chart, "pontoon", "--set", values)
		if _, message, _ := strings.Cut(fmt.Sprint(err), "Error:"); !strings.Contains(message, want) {
			t.Errorf("%s: got %v, want an error about %s", values, err, want)
		}
	}
}
