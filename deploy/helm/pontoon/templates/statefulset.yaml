{{- include "pontoon.checkUpgrade" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "pontoon.labels" . }}
spec:
  replicas: {{ int .Values.replicaCount }}
  serviceName: {{ .Release.Name }}-peers
  # The first pod cannot become ready without quorum, so pods must start in parallel.
  # A rollout then does not wait for other pods that are down; rollout.yaml makes it wait.
  podManagementPolicy: Parallel
  # If the set is scaled down before its nodes were decommissioned, their data is still needed.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {{ include "pontoon.labels" . }}
  template:
    metadata:
      labels: {{ include "pontoon.labels" . }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "pontoon.podSettings" . | nindent 6 }}
      # Time to transfer leadership before shutdown.
      terminationGracePeriodSeconds: 60
      affinity:
        {{- with .Values.zones.names }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - {key: topology.kubernetes.io/zone, operator: In, values: {{ toJson . }}}
        {{- end }}
        podAntiAffinity:
          # With two pods on one machine, a single failure could cause quorum loss.
          {{- if .Values.onePodPerMachine }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ include "pontoon.labels" . }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "pontoon.labels" . }}
          {{- end }}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.zones.required }}
        labelSelector:
          matchLabels: {{ include "pontoon.labels" . }}
      containers:
      - name: pontoon
        image: {{ include "pontoon.image" . }}
        args: [server]
        # Each flag can be set as a variable, which patches and `kubectl set env` can change one by one.
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        # Set since Kubernetes 1.35. Without it, replicas are not spread over zones.
        - name: ZONE
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        - {name: SCHEME, value: {{ include "pontoon.scheme" . }}}
        - {name: PONTOON_NAME, value: $(POD_NAME)}
        - {name: PONTOON_DATA_DIR, value: /var/lib/pontoon}
        - {name: PONTOON_NODE_LABELS, value: zone=$(ZONE)}
        # These pods bootstrap the cluster. All others join it, and so does a pod whose node was decommissioned.
        # The list stays the same when the set is scaled.
        - name: PONTOON_INITIAL_CLUSTER
          value: >-
            {{ .Release.Name }}-0=$(SCHEME)://{{ .Release.Name }}-0.{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:2380,
            {{ .Release.Name }}-1=$(SCHEME)://{{ .Release.Name }}-1.{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:2380,
            {{ .Release.Name }}-2=$(SCHEME)://{{ .Release.Name }}-2.{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:2380
        - {name: PONTOON_JOIN, value: "$(SCHEME)://{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:2380"}
        - {name: PONTOON_LISTEN_PEER_URLS, value: "$(SCHEME)://:2380"}
        - name: PONTOON_INITIAL_ADVERTISE_PEER_URLS
          value: $(SCHEME)://$(POD_NAME).{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:2380
        - {name: PONTOON_LISTEN_CLIENT_URLS, value: "$(SCHEME)://:2379"}
        - name: PONTOON_ADVERTISE_CLIENT_URLS
          value: $(SCHEME)://$(POD_NAME).{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:2379
        - {name: PONTOON_LISTEN_METRICS_URLS, value: "http://:2381"}
        {{- if .Values.tls.enabled }}
        - {name: PONTOON_CERT_FILE, value: /tls/clients/tls.crt}
        - {name: PONTOON_KEY_FILE, value: /tls/clients/tls.key}
        - {name: PONTOON_TRUSTED_CA_FILE, value: /tls/clients/ca.crt}
        - {name: PONTOON_CLIENT_CERT_AUTH, value: "true"}
        - {name: PONTOON_PEER_CERT_FILE, value: /tls/peers/tls.crt}
        - {name: PONTOON_PEER_KEY_FILE, value: /tls/peers/tls.key}
        - {name: PONTOON_PEER_TRUSTED_CA_FILE, value: /tls/peers/ca.crt}
        - {name: PONTOON_PEER_CLIENT_CERT_AUTH, value: "true"}
        - {name: PONTOON_PEER_CERT_ALLOWED_CN, value: pontoon-peer}
        # The common name identifies nodes. Checking addresses too would reject a new pod until DNS has its IP.
        - {name: PONTOON_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true"}
        # For pontoon and etcdctl, when they run in the pod.
        {{- include "pontoon.clientTLS" . | nindent 8 }}
        {{- end }}
        {{- range $flag, $value := .Values.config }}
        - {name: PONTOON_{{ $flag | upper | replace "-" "_" }}, value: {{ include "pontoon.text" $value }}}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
        {{- with .Values.backup.credentialsSecret }}
        envFrom:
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
          requests: {cpu: {{ quote .Values.size.cpu }}, memory: {{ .Values.size.memory }}}
          limits: {memory: {{ .Values.size.memory }}}
        {{- include "pontoon.containerSettings" . | nindent 8 }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/pontoon}
        - {name: tmp, mountPath: /tmp}
        {{- if .Values.tls.enabled }}
        - {name: tls-clients, mountPath: /tls/clients, readOnly: true}
        - {name: tls-peers, mountPath: /tls/peers, readOnly: true}
        {{- end }}
        {{- if .Values.backup.volumeClaim }}
        - {name: backups, mountPath: /mnt/backups}
        {{- end }}
      volumes:
      - name: tmp
        emptyDir: {}
      {{- if .Values.tls.enabled }}
      - name: tls-clients
        secret: {secretName: {{ .Release.Name }}-clients, defaultMode: 0440}
      - name: tls-peers
        secret: {secretName: {{ .Release.Name }}-peers, defaultMode: 0440}
      {{- end }}
      {{- with .Values.backup.volumeClaim }}
      - name: backups
        persistentVolumeClaim: {claimName: {{ quote . }}}
      {{- end }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.size.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ .Values.size.disk }}}
