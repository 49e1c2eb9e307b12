// Package deploy tests what is in the folder deploy of the repository. It is a module of its own, because it
// needs the types of Kubernetes.
//
//	chart_test.go      renders the Helm chart with valid and invalid values, and decodes it strictly
//	manifests_test.go  builds the manifests as `kubectl apply -k` does, and compares them with the chart
//	helm_test.go       installs and scales the chart with Helm, under Kubernetes' own controllers
//	pods_test.go       runs the chart's pods as processes: scaled, without a volume, all restarted
//	rollout_test.go    a rollout under Kubernetes' own controller, with a pod down
//	pod.go             one such process, in the files of the image
//	load.go            clients that must not notice any of it
//	image_test.go      the image alone, as kubeadm starts it
//	systemd_test.go    the units
package deploy
