{{/*
The prefix of all names. Volumes and peer addresses depend on it, so a top-level release keeps the name that 0.3.0 gave it,
also where the chart cannot look at the cluster. A dependency gets Helm's usual RELEASE-CHART.
*/}}
{{- define "pontoon.fullname" -}}
{{- $chart := .Values.nameOverride | default .Chart.Name | lower }}
{{- $topLevel := not (contains "/charts/" .Template.BasePath) }}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if or (eq $chart .Release.Name) (and (not .Values.nameOverride) (or $topLevel (include "pontoon.namedAfterRelease" .))) }}
{{- .Release.Name }}
{{- else }}
{{- /* 47 characters leave room for the longest suffix of a job. */}}
{{- .Release.Name | trunc (sub 46 (len $chart) | int) | trimSuffix "-" }}-{{ $chart }}
{{- end }}
{{- end }}

{{/* Not empty if this chart has a cluster, or its volumes, under the name of the release. 0.3.0 named dependencies so. */}}
{{- define "pontoon.namedAfterRelease" -}}
{{- $record := include "pontoon.record" (list . .Release.Name) | fromJson }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if $record }}
{{- if eq $record.chart .Chart.Name }}true{{ end }}
{{- else if $set }}
{{- if eq (first $set.spec.template.spec.containers).name "pontoon" }}true{{ end }}
{{- else }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name) }}
{{- if deepEqual (dig "metadata" "labels" dict $claim) (dict "app.kubernetes.io/name" .Release.Name) }}true{{ end }}
{{- end }}
{{- end }}

{{/*
Selects the nodes of all pools. Selectors are immutable, and those of 0.3.0 have only the name. So that label has the full
name: with the chart's name, a release called pontoon would select the pods of every other release.
*/}}
{{- define "pontoon.selector" -}}
{{- $name := include "pontoon.fullname" . -}}
{app.kubernetes.io/name: {{ $name }}{{ if ne $name .Release.Name }}, app.kubernetes.io/instance: {{ quote .Release.Name }}{{ end }}}
{{- end }}

{{- define "pontoon.labels" -}}
{{- merge (include "pontoon.selector" . | fromYaml) (.Values.commonLabels | default dict) (dict
  "app.kubernetes.io/instance" .Release.Name
  "app.kubernetes.io/managed-by" .Release.Service
  "app.kubernetes.io/version" (.Chart.AppVersion | replace "+" "_")
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-._")) | toYaml }}
{{- end }}

{{/* An object's name and labels. It takes a list of the chart's context, the name's suffix, and optionally more labels. */}}
{{- define "pontoon.metadata" -}}
metadata:
  name: {{ include "pontoon.fullname" (first .) }}{{ index . 1 }}
  labels: {{- mergeOverwrite (include "pontoon.labels" (first .) | fromYaml) (slice . 2 | first | default dict) | toYaml | nindent 4 }}
{{- end }}

{{/* Without the versions, so that a new chart alone restarts nothing. */}}
{{- define "pontoon.podLabels" -}}
{{ merge (dict "app.kubernetes.io/instance" .Release.Name) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toJson }}
{{- end }}

{{/* The prefix of cluster-scoped names, which must be unique across namespaces. */}}
{{- define "pontoon.globalName" -}}
{{ list (include "pontoon.fullname" .) .Release.Namespace | uniq | join "." }}
{{- end }}
