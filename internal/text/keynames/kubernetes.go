package keynames

import (
	"bytes"
	"strings"
)

var (
	registry = []byte("/registry/") // kube-apiserver's default --etcd-prefix
	slash    = []byte("/")
)

// resourceOf returns the name of the resource that has a key, and the rest of the key. Without a resource the
// name is empty, and the rest is the whole key. Custom resources are named as kubectl does, with their group.
func resourceOf(key []byte) (name string, rest []byte) {
	path, ok := bytes.CutPrefix(key, registry)
	if !ok {
		return "", key
	}
	first, rest, ok := bytes.Cut(path, slash)
	if !ok || len(first) == 0 {
		return "", key
	}
	if bytes.IndexByte(first, '.') >= 0 { // only groups have dots
		resource, rest, ok := bytes.Cut(rest, slash)
		if !ok || len(resource) == 0 {
			return "", key
		}
		return short(resource) + "." + short(first), rest
	}
	if string(first) == "services" { // they share a directory with their endpoints
		if kind, below, ok := bytes.Cut(rest, slash); ok {
			switch string(kind) {
			case "specs":
				return "Services", below
			case "endpoints":
				return "Endpoints", below
			}
		}
	}
	if name, ok := kinds[string(first)]; ok {
		return name, rest
	}
	name = short(first)
	if name[0] >= 'a' && name[0] <= 'z' {
		name = strings.ToUpper(name[:1]) + name[1:]
	}
	return name, rest
}

// kinds names the resources that cannot be named by capitalizing their directory.
var kinds = map[string]string{
	"clusterrolebindings":               "ClusterRoleBindings",
	"clusterroles":                      "ClusterRoles",
	"configmaps":                        "ConfigMaps",
	"controllerrevisions":               "ControllerRevisions",
	"cronjobs":                          "CronJobs",
	"csidrivers":                        "CSIDrivers",
	"csinodes":                          "CSINodes",
	"csistoragecapacities":              "CSIStorageCapacities",
	"daemonsets":                        "DaemonSets",
	"endpointslices":                    "EndpointSlices",
	"flowschemas":                       "FlowSchemas",
	"horizontalpodautoscalers":          "HorizontalPodAutoscalers",
	"ingressclasses":                    "IngressClasses",
	"ipaddresses":                       "IPAddresses",
	"limitranges":                       "LimitRanges",
	"masterleases":                      "API servers",
	"minions":                           "Nodes",
	"mutatingwebhookconfigurations":     "MutatingWebhookConfigurations",
	"networkpolicies":                   "NetworkPolicies",
	"persistentvolumeclaims":            "PersistentVolumeClaims",
	"persistentvolumes":                 "PersistentVolumes",
	"poddisruptionbudgets":              "PodDisruptionBudgets",
	"podtemplates":                      "PodTemplates",
	"priorityclasses":                   "PriorityClasses",
	"prioritylevelconfigurations":       "PriorityLevelConfigurations",
	"replicasets":                       "ReplicaSets",
	"resourcequotas":                    "ResourceQuotas",
	"rolebindings":                      "RoleBindings",
	"runtimeclasses":                    "RuntimeClasses",
	"serviceaccounts":                   "ServiceAccounts",
	"servicecidrs":                      "ServiceCIDRs",
	"statefulsets":                      "StatefulSets",
	"storageclasses":                    "StorageClasses",
	"validatingadmissionpolicies":       "ValidatingAdmissionPolicies",
	"validatingadmissionpolicybindings": "ValidatingAdmissionPolicyBindings",
	"validatingwebhookconfigurations":   "ValidatingWebhookConfigurations",
	"volumeattachments":                 "VolumeAttachments",
}
