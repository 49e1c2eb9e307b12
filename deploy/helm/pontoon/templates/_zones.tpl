{{/*
The zones that can mount a volume, as a JSON list that is empty if they are unknown. It takes a dict with root and volume.
Volumes are cluster-scoped. Without the policies, the chart needs no permissions outside its namespace.
*/}}
{{- define "pontoon.volumeZones" -}}
{{- $zones := list }}
{{- if and .volume .root.Values.admissionPolicy.enabled }}
{{- range lookup "v1" "PersistentVolume" "" .volume | dig "spec" "nodeAffinity" "required" "nodeSelectorTerms" list }}
{{- range .matchExpressions }}
{{- if hasSuffix "/zone" .key }}{{ $zones = concat $zones (.values | default list) }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- $zones | compact | uniq | toJson }}
{{- end }}

{{/*
Not empty if zones.required can be enforced for the first three pods. The scheduler applies a spread constraint also to
a pod that returns to its volume, and is sure to admit it only if no other selected pod is in that zone. So their
volumes must be in different zones.
*/}}
{{- define "pontoon.enforcesZones" -}}
{{- $live := include "pontoon.live" . | fromJson }}
{{- if and .Values.zones.required $live.visible }}
{{- $name := include "pontoon.fullname" . }}
{{- $claims := pick $live.claims (print $name "-0") (print $name "-1") (print $name "-2") }}
{{- $used := dict }}
{{- range $claims }}
{{- $zones := include "pontoon.volumeZones" (dict "root" $ "volume" .volume) | fromJsonArray }}
{{- if eq (len $zones) 1 }}{{ $_ := set $used (first $zones) true }}{{ end }}
{{- end }}
{{- if eq (len $used) (len $claims) }}true{{ end }}
{{- end }}
{{- end }}
