{{- $name := include "pontoon.fullname" . }}
{{- $selector := include "pontoon.selector" . }}
{{- $live := include "pontoon.live" . | fromJson }}
{{- $sets := include "pontoon.sets" . | fromJson }}
{{- $account := include "pontoon.account" . }}
{{- range $setName, $set := $sets }}
{{- /* With the zone in the immutable selector, no tool can move a pool away from its volumes. */}}
{{- $own := fromYaml $selector }}
{{- with .pool }}{{ $_ := set $own "pontoon-pool" . }}{{ end }}
{{- with .zone }}{{ $_ := set $own "pontoon-zone" . }}{{ end }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "pontoon.metadata" (list $ (trimPrefix $name $setName)) }}
  {{- if not $.Values.admissionPolicy.enabled }}
  annotations: {pontoon-admission-policy: disabled}
  {{- else }}
  {{- $annotations := include "pontoon.counts" $ | fromJson }}
  {{- /* If Helm cannot see the volumes, the scale-in policy checks that these StatefulSets leave out no member. */}}
  {{- if not $live.visible }}{{ $_ := set $annotations "pontoon-pools" (keys $sets | sortAlpha | join ",") }}{{ end }}
  annotations: {{ toJson $annotations }}
  {{- end }}
spec:
  replicas: {{ int .replicaCount }}
  serviceName: {{ $name }}-peers
  # The first pod cannot become ready without quorum, so pods must start in parallel.
  # A rollout then does not wait for other pods that are down; rollout.yaml makes it wait.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- toYaml $own | nindent 6 }}
  template:
    metadata:
      labels: {{- merge dict $own (include "pontoon.podLabels" $ | fromJson) | toYaml | nindent 8 }}
      {{- $peerCA := include "pontoon.peerCA" $ }}
      {{- with merge (ternary dict (dict "pontoon-peer-ca" $peerCA) (eq $peerCA "shared")) ($.Values.podAnnotations | default dict) }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- $settings := merge (dict "serviceAccountName" $account) (pick . "nodeSelector" "tolerations") (omit $.Values "nodeSelector" "tolerations") }}
      {{- include "pontoon.podSettings" $settings | nindent 6 }}
      automountServiceAccountToken: {{ not (empty $account) }}
      # Time to transfer leadership before shutdown.
      terminationGracePeriodSeconds: 60
      affinity:
        {{- if or .zones $.Values.zones.required }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - {key: topology.kubernetes.io/zone, operator: {{ with .zones }}In, values: {{ toJson . }}{{ else }}Exists{{ end }}}
        {{- end }}
        podAntiAffinity:
          # With two pods on one machine, a single failure could cause quorum loss.
          {{- if $.Values.onePodPerMachine }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ $selector }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $selector }}}}}
          {{- if $.Values.zones.required }}
          - {weight: 100, podAffinityTerm: {topologyKey: topology.kubernetes.io/zone, labelSelector: {matchLabels: {{ toJson $own }}}}}
          {{- end }}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        {{- if and (not .pool) (include "pontoon.enforcesZones" $) }}
        whenUnsatisfiable: DoNotSchedule
        labelSelector:
          matchExpressions:
          - {key: statefulset.kubernetes.io/pod-name, operator: In, values: [{{ $name }}-0, {{ $name }}-1, {{ $name }}-2]}
        {{- else }}
        # A scale-in can leave the zones uneven. DoNotSchedule would then keep a pod from returning to its volume.
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {{- toYaml $own | nindent 12 }}
          {{- if not .pool }}
          matchExpressions:
          - {key: pontoon-pool, operator: DoesNotExist}
          {{- end }}
        {{- end }}
      containers:
      - name: pontoon
        args: [server]
        # Each flag can be set as a variable, which patches and `kubectl set env` can change one by one.
        env:
        {{- include "pontoon.env" (dict "root" $ "set" $set) | trim | nindent 8 }}
        envFrom:
        - configMapRef: {name: {{ $name }}-settings, optional: true}
        {{- with $.Values.backup.credentialsSecret }}
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
        # Allow ten minutes to reach the other pods.
        startupProbe:
          httpGet: {path: /livez, port: metrics}
          periodSeconds: 5
          failureThreshold: 120
        # Fails only if a restart can help.
        livenessProbe:
          httpGet: {path: /livez, port: metrics}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 3
        readinessProbe:
          # A drained pod still votes, so it must count for the disruption budget.
          httpGet: {path: "/readyz?exclude=not_drained", port: metrics}
          periodSeconds: 5
          timeoutSeconds: 5
          failureThreshold: 1
        resources:
          # The memory request equals the limit, so other pods cannot take it. There is no CPU limit, so the node is
          # never throttled in the middle of a heartbeat.
          requests: {cpu: {{ quote .size.cpu }}, memory: {{ .size.memory }}}
          limits: {memory: {{ .size.memory }}}
        {{- include "pontoon.containerSettings" $ | nindent 8 }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/pontoon}
        - {name: run, mountPath: /run/pontoon}
      {{- include "pontoon.volumes" (dict "root" $ "node" true) | trimPrefix "\n" | nindent 6 }}
      # Keeps a decommissioned node from joining again for as long as its pod exists.
      - {name: run, emptyDir: {}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .size.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources: {requests: {storage: {{ .size.disk }}}}
{{- end }}
