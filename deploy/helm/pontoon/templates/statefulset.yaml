{{- $name := include "pontoon.fullname" . }}
{{- $selector := include "pontoon.selector" . }}
{{- $live := include "pontoon.live" . | fromJson }}
{{- $sets := include "pontoon.sets" . | fromJson }}
{{- $identity := and (.Values.restore).location .Values.restore.identitySecret }}
{{- range $setName, $set := $sets }}
{{- /* With the zone in the immutable selector, no tool can move a pool away from its volumes. */}}
{{- $own := fromYaml $selector }}
{{- with .pool }}{{ $_ := set $own "pontoon-pool" . }}{{ end }}
{{- with .zone }}{{ $_ := set $own "pontoon-zone" . }}{{ end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $setName }}
  labels: {{- include "pontoon.labels" $ | nindent 4 }}
  annotations:
    # Argo CD must not delete a pool whose removal the scale-in policy rejects.
    argocd.argoproj.io/sync-options: PruneLast=true
    {{- if not $.Values.admissionPolicy.enabled }}
    pontoon-admission-policy: disabled
    {{- else if not $live.visible }}
    # Has the reinstall policy look for volumes that these sets leave out.
    pontoon-sets: {{ keys $sets | sortAlpha | join "," }}
    {{- end }}
    {{- with $live.unused }}
    pontoon-unused-pods: {{ join "," . }}
    {{- end }}
spec:
  replicas: {{ int .replicaCount }}
  serviceName: {{ $name }}-peers
  # The first pod cannot become ready without quorum, so pods must start in parallel.
  # A rollout then does not wait for other pods that are down; rollout.yaml makes it wait.
  podManagementPolicy: Parallel
  # If the set is scaled down before its nodes were decommissioned, their data is still needed.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {{- toYaml $own | nindent 6 }}
  template:
    metadata:
      labels: {{- merge dict $own (include "pontoon.podLabels" $ | fromJson) | toYaml | nindent 8 }}
      {{- with $.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "pontoon.podSettings" (merge (omit $.Values "nodeSelector" "tolerations") (pick . "nodeSelector" "tolerations")) | nindent 6 }}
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
          {{- if or $.Values.zones.required (not $.Values.onePodPerMachine) }}
          preferredDuringSchedulingIgnoredDuringExecution:
          {{- end }}
          {{- if not $.Values.onePodPerMachine }}
          - {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $selector }}}}}
          {{- end }}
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
        image: {{ include "pontoon.image" $ }}
        args: [server]
        # Each flag can be set as a variable, which patches and `kubectl set env` can change one by one.
        env:
        {{- include "pontoon.env" (dict "root" $ "set" $set) | trim | nindent 8 }}
        envFrom:
        - configMapRef: {name: {{ $name }}-nodes, optional: true}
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
        {{- include "pontoon.containerSettings" . | nindent 8 }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/pontoon}
        - {name: run, mountPath: /run/pontoon}
        - {name: tmp, mountPath: /tmp}
        {{- if $.Values.tls.enabled }}
        - {name: tls-clients, mountPath: /tls/clients, readOnly: true}
        - {name: tls-peers, mountPath: /tls/peers, readOnly: true}
        {{- end }}
        {{- if $.Values.backup.volumeClaim }}
        - {name: backups, mountPath: /mnt/backups}
        {{- end }}
        {{- if $identity }}
        - {name: restore, mountPath: /restore, readOnly: true}
        {{- end }}
      volumes:
      # Keeps a decommissioned node from joining again for as long as its pod exists.
      - name: run
        emptyDir: {}
      - name: tmp
        emptyDir: {}
      {{- if $.Values.tls.enabled }}
      - name: tls-clients
        secret: {secretName: {{ $name }}-clients, defaultMode: 0440}
      - name: tls-peers
        secret: {secretName: {{ $name }}-peers, defaultMode: 0440}
      {{- end }}
      {{- with $.Values.backup.volumeClaim }}
      - name: backups
        persistentVolumeClaim: {claimName: {{ quote . }}}
      {{- end }}
      {{- with $identity }}
      - name: restore
        secret: {secretName: {{ quote . }}, defaultMode: 0440}
      {{- end }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .size.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ .size.disk }}}
{{- end }}
