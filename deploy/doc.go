// Package deploy holds what is shipped beside the binary, and the script release, which builds it.
//
// # This folder
//
//	helm        the chart
//	kubernetes  manifests that are generated from it
//	kubeadm     runs Pontoon as a control plane's etcd
//	image       the container image
//	debian      the Debian package
//	systemd     the unit
//	monitoring  alert rules and the dashboard
//	internal    tools of the release script
//
// It may import any folder.
package deploy
