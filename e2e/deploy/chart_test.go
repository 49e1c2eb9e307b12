package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
)

const chart = "../../deploy/helm/pontoon"

// helmTemplate renders the chart, by default into the namespace pontoon.
func helmTemplate(t *testing.T, release string, flags ...string) (string, error) {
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
	text, err := helmTemplate(t, "pontoon", flags...)
	if err != nil {
		t.Fatal(err)
	}
	return decode(t, text)
}

// TestChartValues sets the values that are off by default, under another name and namespace.
func TestChartValues(t *testing.T) {
	text, err := helmTemplate(t, "store", "--namespace=prod", "--values=testdata/values.yaml")
	if err != nil {
		t.Fatal(err)
	}
	objects := decode(t, text)
	set := find[*appsv1.StatefulSet](objects)[0]
	checkNames(t, objects, set)
	env, err := podsOf(set, "", "prod", 1)[0].env()
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"PONTOON_JOIN=https://store-peers.prod.svc:2380", "PONTOON_LEADER_POLICY=spread",
		"PONTOON_QUOTA_BACKEND_BYTES=8589934592", "AWS_REGION=eu-west-1",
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
		{pod.TopologySpreadConstraints, `"DoNotSchedule"`},
		{pod.Affinity.NodeAffinity, `["a","b","c"]`},
		{pod.Affinity.PodAntiAffinity, `"preferredDuring`},
		{pod.Containers[0].EnvFrom, `"s3"`},
		{job.Containers[0].EnvFrom, `"s3"`},
		{job.Containers[0].Args, `"s3://b/p?region=eu-west-1","--every","1m","--full","7d","--keep","30d","--recipient","age1a"]`},
		{job.Tolerations, `"dedicated"`},
		{job.ImagePullSecrets, `"registry"`},
		{job.ServiceAccountName, `"backups"`},
		{find[*certmanagerv1.Certificate](objects), `"*.store-peers.prod.svc","store","localhost","kv.example.com"`},
		{find[*monitoringv1.PrometheusRule](objects)[0].Labels, `"release":"prometheus"`},
		{find[*monitoringv1.PodMonitor](objects)[0].Spec.Selector, `"store"`},
		{find[*admissionv1.ValidatingAdmissionPolicyBinding](objects)[0].Spec.PolicyName, `"store.prod-rollout"`},
		{json.RawMessage(find[*corev1.ConfigMap](objects)[0].Data["pontoon.json"]), `"panels"`},
	} {
		if got, err := json.Marshal(c.got); err != nil || !strings.Contains(string(got), c.want) {
			t.Errorf("no %s in %s: %v", c.want, got, err)
		}
	}
}

func TestChartRejectsInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"replicaCount=2":               "replicaCount",
		"replicas=5":                   "replicas",
		"size.memory=2m":               "memory",
		"backup.every=daily":           "every",
		"backup.location=/tmp":         "location",
		"backup.location=/mnt/backups": "set backup.volumeClaim",
		"config.data-dir=/tmp":         "data-dir",
	} {
		_, err := helmTemplate(t, "pontoon", "--set", values)
		if _, message, _ := strings.Cut(fmt.Sprint(err), "Error:"); !strings.Contains(message, want) {
			t.Errorf("%s: got %v, want an error about %s", values, err, want)
		}
	}
}
