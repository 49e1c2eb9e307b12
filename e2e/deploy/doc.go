// Package deploy tests the files in the repository's deploy directory. It is a separate module because it needs
// Kubernetes' types.
//
//	chart_test.go      renders the Helm chart with valid and invalid values, and decodes it strictly
//	manifests_test.go  builds the manifests as `kubectl apply -k` does, and compares them with the chart
//	rollout_test.go    the admission policies, with pods whose status the test sets
//	image_test.go      the image alone, as kubeadm starts it
//	systemd_test.go    the units
//
// The TestCluster scenarios run the chart on Kubernetes' apiserver, controllers and scheduler:
//
//	scenarios_test.go  what operators do, and what fails meanwhile
//	production_test.go values-production.yaml, for a new release and for an existing one
//	access_test.go     nodes and operators with limited access to Kubernetes
//	cluster_test.go    the steps of the scenarios
//	workload_test.go   the clients that judge them, with quorum_test.go
//	kubelet_test.go    replaces the kubelets and the volume provisioner, with pod_test.go and dns_test.go
//
// TestSeededLifecycle, in lifecycle_test.go, runs on the same setup, and draws its steps from lifecycle_steps_test.go.
package deploy
