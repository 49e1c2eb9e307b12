package kubernetes

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	extensionsclient "k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

var (
	objects      = flag.Int("objects", 400, "how many ConfigMaps there are")
	apiserverBin = flag.String("apiserver", "", "a kube-apiserver `file` (default: built from its module)")
	pontoonBin   = flag.String("pontoon", "", "a pontoon `file` (default: built from here)")
)

// splits cut the data of Kubernetes between resources, between namespaces, and inside one.
const splits = "/registry/apiregistration,/registry/configmaps/space-3/,/registry/configmaps/space-5/object-2," +
	"/registry/events,/registry/pontoon.example/"

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(func() int {
		if *apiserverBin == "" {
			dir, err := os.MkdirTemp("", "pontoon-kubernetes-")
			if err == nil {
				defer func() { _ = os.RemoveAll(dir) }()
				*apiserverBin, err = buildAPIServer(dir)
			}
			if err != nil {
				fmt.Fprintln(os.Stderr, err)
				return 1
			}
		}
		return m.Run()
	}())
}

func pontoonBinary(t *testing.T) string {
	if *pontoonBin != "" {
		return *pontoonBin
	}
	bin, err := proc.Build(t.TempDir())
	check(t, err)
	return bin
}

// begin starts a cluster, an apiserver, and the clients.
func begin(t *testing.T, bin string, args ...string) (context.Context, *proc.Cluster, *apiserver, *world) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	t.Cleanup(cancel)
	c, err := proc.NewCluster(bin, t.TempDir(), 3, args...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	if err := c.Start(ctx); err != nil {
		t.Fatal(err)
	}
	a, err := newAPIServer(*apiserverBin, t.TempDir(), c.Endpoints())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.kill)
	if err := a.start(ctx); err != nil {
		t.Fatal(err)
	}
	w, err := newWorld(ctx, a)
	if err == nil {
		err = w.makeNamespaces(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	return ctx, c, a, w
}

// TestKubernetes changes objects while the apiserver is killed, and then a node of its store. No change is
// lost, and the informer hears of each.
func TestKubernetes(t *testing.T) {
	ctx, c, a, w := begin(t, pontoonBinary(t), "--initial-splits", splits, "--log-level", "error")
	half := *objects / 2
	for _, step := range []struct {
		name string
		do   func() error // while objects change
	}{
		{"quiet", func() error { return nil }},
		{"custom resources", func() error { return customResources(ctx, a) }},
		{"the apiserver restarts", func() error {
			a.kill()
			return a.start(ctx)
		}},
		{"a node of the store is killed", func() error {
			if err := c.Nodes[0].Kill(); err != nil {
				return err
			}
			time.Sleep(3 * time.Second)
			return errors.Join(c.Nodes[0].Start(), c.Nodes[0].WaitReady(ctx))
		}},
	} {
		begun := time.Now()
		changed := make(chan error, 1)
		go func() { changed <- w.change(ctx, 0, half, step.name) }()
		err := step.do()
		if err = errors.Join(
			err, <-changed, w.change(ctx, half, *objects, step.name), w.check(ctx),
		); err != nil {
			t.Fatalf("%s: %v\n%s", step.name, err, a.logTail())
		}
		t.Logf("%s: %d objects in %v, events after %v (p99), %d repeated requests", step.name, *objects,
			time.Since(begun).Round(time.Millisecond), w.lag(), w.retries.Swap(0))
	}
	err := w.retry(ctx, func() error {
		return w.client.CoreV1().ConfigMaps(namespace(5)).DeleteCollection(ctx, meta.DeleteOptions{},
			meta.ListOptions{})
	})
	if err != nil {
		t.Fatal(err)
	}
	for i := 5; i < *objects; i += namespaces {
		delete(w.want, fmt.Sprintf("%s/object-%d", namespace(i), i))
	}
	if err := w.check(ctx); err != nil {
		t.Errorf("after a namespace was emptied: %v", err)
	}
}

// customResources defines a resource, creates objects of it, and lists them.
func customResources(ctx context.Context, a *apiserver) error {
	const group, plural = "pontoon.example", "boats"
	extensions, err := extensionsclient.NewForConfig(a.config)
	if err != nil {
		return err
	}
	keep := true
	boat := &apiextensions.CustomResourceDefinition{
		ObjectMeta: meta.ObjectMeta{Name: plural + "." + group},
		Spec: apiextensions.CustomResourceDefinitionSpec{
			Group: group, Scope: apiextensions.NamespaceScoped,
			Names: apiextensions.CustomResourceDefinitionNames{
				Plural: plural, Singular: "boat", Kind: "Boat",
			},
			Versions: []apiextensions.CustomResourceDefinitionVersion{{
				Name: "v1", Served: true, Storage: true, Schema: &apiextensions.CustomResourceValidation{
					OpenAPIV3Schema: &apiextensions.JSONSchemaProps{
						Type: "object", XPreserveUnknownFields: &keep,
					},
				},
			}},
		},
	}
	definitions := extensions.ApiextensionsV1().CustomResourceDefinitions()
	if _, err := definitions.Create(ctx, boat, meta.CreateOptions{}); err != nil {
		return err
	}
	client, err := dynamic.NewForConfig(a.config)
	if err != nil {
		return err
	}
	boats := client.Resource(schema.GroupVersionResource{Group: group, Version: "v1", Resource: plural})
	const count = 20
	for i := range count {
		boat := &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": group + "/v1", "kind": "Boat", "metadata": map[string]any{
				"name": fmt.Sprint("boat-", i),
			},
		}}
		for { // the apiserver serves the resource a moment after it was defined
			if _, err = boats.Namespace(namespace(i)).Create(ctx, boat, meta.CreateOptions{}); err == nil {
				break
			}
			select {
			case <-time.After(retryEvery):
			case <-ctx.Done():
				return err
			}
		}
	}
	list, err := boats.List(ctx, meta.ListOptions{})
	if err == nil && len(list.Items) != count {
		err = fmt.Errorf("%d custom objects, want %d", len(list.Items), count)
	}
	return err
}
