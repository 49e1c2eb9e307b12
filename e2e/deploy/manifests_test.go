package deploy

import (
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
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"
)

// types are the kinds of objects that the manifests may have.
var types = map[string]func() any{
	"apps/v1 StatefulSet":                     func() any { return &appsv1.StatefulSet{} },
	"batch/v1 Job":                            func() any { return &batchv1.Job{} },
	"v1 ConfigMap":                            func() any { return &corev1.ConfigMap{} },
	"v1 Namespace":                            func() any { return &corev1.Namespace{} },
	"v1 Service":                              func() any { return &corev1.Service{} },
	"v1 ServiceAccount":                       func() any { return &corev1.ServiceAccount{} },
	"policy/v1 PodDisruptionBudget":           func() any { return &policyv1.PodDisruptionBudget{} },
	"networking.k8s.io/v1 NetworkPolicy":      func() any { return &networkingv1.NetworkPolicy{} },
	"cert-manager.io/v1 Issuer":               func() any { return &certmanagerv1.Issuer{} },
	"cert-manager.io/v1 Certificate":          func() any { return &certmanagerv1.Certificate{} },
	"monitoring.coreos.com/v1 PodMonitor":     func() any { return &monitoringv1.PodMonitor{} },
	"monitoring.coreos.com/v1 PrometheusRule": func() any { return &monitoringv1.PrometheusRule{} },

	"rbac.authorization.k8s.io/v1 Role":        func() any { return &rbacv1.Role{} },
	"rbac.authorization.k8s.io/v1 RoleBinding": func() any { return &rbacv1.RoleBinding{} },

	"admissionregistration.k8s.io/v1 ValidatingAdmissionPolicy":        func() any { return &admissionv1.ValidatingAdmissionPolicy{} },
	"admissionregistration.k8s.io/v1 ValidatingAdmissionPolicyBinding": func() any { return &admissionv1.ValidatingAdmissionPolicyBinding{} },
}

const manifests = "../../deploy/kubernetes"

// build returns the objects of a kustomization.
func build(t *testing.T, dir string) []any {
	t.Helper()
	built, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), dir)
	if err != nil {
		t.Fatal(err)
	}
	text, err := built.AsYaml()
	if err != nil {
		t.Fatal(err)
	}
	return decode(t, string(text))
}

// decode strictly decodes a stream of YAML documents.
func decode(t *testing.T, stream string) (objects []any) {
	t.Helper()
	for text := range strings.SplitSeq(stream, "\n---\n") {
		var meta metav1.TypeMeta
		if err := yaml.Unmarshal([]byte(text), &meta); err != nil {
			t.Fatal(err)
		}
		create := types[meta.APIVersion+" "+meta.Kind]
		if create == nil {
			t.Fatalf("the test does not know this kind of object:\n%s", text)
		}
		object := create()
		if err := yaml.UnmarshalStrict([]byte(text), object); err != nil {
			t.Errorf("%s: %v", meta.Kind, err)
		}
		objects = append(objects, object)
	}
	return objects
}

// find returns the objects of a type.
func find[T any](objects []any) (out []T) {
	for _, o := range objects {
		if x, ok := o.(T); ok {
			out = append(out, x)
		}
	}
	return out
}

// TestManifestsAreCurrent: the committed manifests are what the chart renders.
func TestManifestsAreCurrent(t *testing.T) {
	needPrograms(t, "helm")
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(manifests)); err != nil {
		t.Fatal(err)
	}
	for _, command := range [][]string{{manifests + "/generate", dir}, {"diff", "-ru", manifests, dir}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v; run make generate\n%s", command[0], err, out)
		}
	}
}

// TestManifests: the kustomizations build, and have the same pods as the chart, which the other tests run.
func TestManifests(t *testing.T) {
	for dir, values := range map[string]string{"base": "tls.enabled=false", "overlays/tls": "tls.enabled=true"} {
		t.Run(dir, func(t *testing.T) {
			objects := build(t, filepath.Join(manifests, dir))
			set := find[*appsv1.StatefulSet](objects)[0]
			checkNames(t, objects, set)
			want := find[*appsv1.StatefulSet](render(t, "--set", values+",image.repository=pontoon,image.tag=latest"))[0]
			container := &set.Spec.Template.Spec.Containers[0]
			checkExpectedPods(t, objects, container)
			// The chart has these variables in its own ConfigMap.
			container.EnvFrom = container.EnvFrom[1:]
			i := slices.IndexFunc(container.Env, func(v corev1.EnvVar) bool { return v.Name == "PONTOON_INITIAL_CLUSTER" })
			if i < 0 {
				t.Fatal("PONTOON_INITIAL_CLUSTER is not set")
			}
			container.Env = slices.Delete(container.Env, i, i+1)
			if !reflect.DeepEqual(set.Spec, want.Spec) {
				t.Errorf("got %v\nwant %v", &set.Spec, &want.Spec)
			}
		})
	}
	rules := find[*monitoringv1.PrometheusRule](build(t, manifests+"/overlays/monitoring"))
	if len(rules) != 1 || len(rules[0].Spec.Groups) == 0 {
		t.Errorf("the monitoring overlay has no rules: %v", rules)
	}
}

// checkExpectedPods checks that a bootstrap waits for three pods, unless the operator's ConfigMap has another number.
func checkExpectedPods(t *testing.T, objects []any, container *corev1.Container) {
	t.Helper()
	const name = "PONTOON_BOOTSTRAP_EXPECT"
	if slices.ContainsFunc(container.Env, func(v corev1.EnvVar) bool { return v.Name == name }) {
		t.Errorf("%s is in env, which overrides every ConfigMap", name)
	}
	defaults := find[*corev1.ConfigMap](objects)[0]
	if got := defaults.Data[name]; got != "3" {
		t.Errorf("%s is %q, want 3", name, got)
	}
	var sources []string
	for _, source := range container.EnvFrom {
		sources = append(sources, source.ConfigMapRef.Name)
	}
	if want := []string{defaults.Name, "pontoon-settings"}; !slices.Equal(sources, want) {
		t.Fatalf("the variables come from %q, want %q", sources, want)
	}
}

// checkNames checks that what the objects select and mount exists.
func checkNames(t *testing.T, objects []any, set *appsv1.StatefulSet) {
	t.Helper()
	labels := set.Spec.Template.Labels
	selects := func(what string, selector map[string]string) {
		for k, v := range selector {
			if labels[k] != v {
				t.Errorf("%s selects %s=%s, which the pods do not have", what, k, v)
			}
		}
	}
	ports := map[string]bool{}
	for _, p := range set.Spec.Template.Spec.Containers[0].Ports {
		ports[p.Name] = true
	}
	services := map[string]bool{}
	for _, s := range find[*corev1.Service](objects) {
		services[s.Name] = true
		selects(s.Name, s.Spec.Selector)
		for _, p := range s.Spec.Ports {
			if !ports[p.TargetPort.StrVal] {
				t.Errorf("%s: no port %v", s.Name, p.TargetPort)
			}
		}
	}
	if !services[set.Spec.ServiceName] {
		t.Errorf("there is no service %s", set.Spec.ServiceName)
	}
	selects("the budget", find[*policyv1.PodDisruptionBudget](objects)[0].Spec.Selector.MatchLabels)
	selects("the network policy", find[*networkingv1.NetworkPolicy](objects)[0].Spec.PodSelector.MatchLabels)
	for _, binding := range find[*admissionv1.ValidatingAdmissionPolicyBinding](objects) {
		selects(binding.Name, binding.Spec.ParamRef.Selector.MatchLabels)
	}
	for _, policy := range find[*admissionv1.ValidatingAdmissionPolicy](objects) {
		if selector := policy.Spec.MatchConstraints.ObjectSelector; selector != nil {
			selects(policy.Name, selector.MatchLabels)
		}
	}
	secrets := map[string]bool{}
	for _, c := range find[*certmanagerv1.Certificate](objects) {
		secrets[c.Spec.SecretName] = true
	}
	for _, v := range set.Spec.Template.Spec.Volumes {
		if v.Secret != nil && !secrets[v.Secret.SecretName] {
			t.Errorf("no certificate makes the secret %s", v.Secret.SecretName)
		}
	}
}

// TestKubeadmUpgradeKeepsPatches: without the patch, the upgraded pod cannot read its keys and data.
func TestKubeadmUpgradeKeepsPatches(t *testing.T) {
	type phase struct{ Patches struct{ Directory string } }
	var upgrade struct {
		APIVersion, Kind string
		Apply, Node      phase
	}
	text, err := os.ReadFile("../../deploy/kubeadm/upgrade.yaml")
	if err == nil {
		err = yaml.UnmarshalStrict(text, &upgrade)
	}
	if err != nil {
		t.Fatal(err)
	}
	first, err := os.ReadFile("../../deploy/kubeadm/local-etcd.yaml")
	if err != nil {
		t.Fatal(err)
	}
	dir := upgrade.Apply.Patches.Directory
	if upgrade.Node != upgrade.Apply || !strings.Contains(string(first), "directory: "+dir+"\n") {
		t.Errorf("kubeadm init and kubeadm upgrade use different patches: %+v", upgrade)
	}
}

// TestKubeadm decodes kubeadm's files as far as their types are in modules: the patch of the static pod.
func TestKubeadm(t *testing.T) {
	text, err := os.ReadFile("../../deploy/kubeadm/patches/etcd.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.UnmarshalStrict(text, &corev1.Pod{}); err != nil {
		t.Error(err)
	}
	for file, keys := range map[string][]string{
		"external-etcd.yaml": {"caFile", "certFile", "endpoints", "keyFile"},
		"local-etcd.yaml":    {"imageRepository", "imageTag"},
	} {
		text, err := os.ReadFile("../../deploy/kubeadm/" + file)
		if err != nil {
			t.Fatal(err)
		}
		var c struct {
			APIVersion string                    `json:"apiVersion"`
			Kind       string                    `json:"kind"`
			Etcd       map[string]map[string]any `json:"etcd"`
		}
		first, _, _ := strings.Cut(string(text), "\n---\n")
		if err := yaml.UnmarshalStrict([]byte(first), &c); err != nil {
			t.Errorf("%s: %v", file, err)
		}
		for _, settings := range c.Etcd {
			for key := range settings {
				if !slices.Contains(keys, key) {
					t.Errorf("%s: kubeadm has no %s", file, key)
				}
			}
		}
	}
}
