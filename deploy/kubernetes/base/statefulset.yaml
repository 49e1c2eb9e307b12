# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  annotations: {"pontoon-counted":"","pontoon-pools":"pontoon","replicas.pontoon":"3"}
spec:
  replicas: 3
  serviceName: pontoon-peers
  # The first pod cannot become ready without quorum, so pods must start in parallel.
  # A rollout then does not wait for other pods that are down; rollout.yaml makes it wait.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: pontoon
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: pontoon
        app.kubernetes.io/name: pontoon
    spec:
      # Otherwise a Service named pontoon sets PONTOON_PORT and others, which look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Volumes belong to this group. Without the policy, every start would change the ownership of all files.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      serviceAccountName: "pontoon-nodes"
      automountServiceAccountToken: true
      # Time to transfer leadership before shutdown.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          # With two pods on one machine, a single failure could cause quorum loss.
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: pontoon}
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app.kubernetes.io/name: pontoon}}}}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        # A scale-in can leave the zones uneven. DoNotSchedule would then keep a pod from returning to its volume.
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: pontoon
          matchExpressions:
          - {key: pontoon-pool, operator: DoesNotExist}
      containers:
      - name: pontoon
        args: [server]
        # Each flag can be set as a variable, which patches and `kubectl set env` can change one by one.
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        - name: SCHEME
          value: http
        - name: PONTOON_NAME
          value: $(POD_NAME)
        - name: PONTOON_DATA_DIR
          value: /var/lib/pontoon
        - name: PONTOON_REMOVED_FILE
          value: /run/pontoon/removed
        - name: PONTOON_NODE_LABELS
          value: zone=$(ZONE)
        - name: PONTOON_PUBLISH_MEMBERS
          value: pontoon
        - name: PONTOON_JOIN
          value: $(SCHEME)://pontoon-peers.$(POD_NAMESPACE).svc:2380
        - name: PONTOON_INITIAL_CLUSTER_TOKEN
          value: pontoon.$(POD_NAMESPACE)
        - name: PONTOON_LISTEN_PEER_URLS
          value: $(SCHEME)://:2380
        - name: PONTOON_INITIAL_ADVERTISE_PEER_URLS
          value: $(SCHEME)://$(POD_NAME).pontoon-peers.$(POD_NAMESPACE).svc:2380
        - name: PONTOON_LISTEN_CLIENT_URLS
          value: $(SCHEME)://:2379
        - name: PONTOON_ADVERTISE_CLIENT_URLS
          value: $(SCHEME)://$(POD_NAME).pontoon-peers.$(POD_NAMESPACE).svc:2379
        - name: PONTOON_LISTEN_METRICS_URLS
          value: http://:2381
        - name: PONTOON_INITIAL_CLUSTER
          value: pontoon-0=$(SCHEME)://pontoon-0.pontoon-peers.$(POD_NAMESPACE).svc:2380,pontoon-1=$(SCHEME)://pontoon-1.pontoon-peers.$(POD_NAMESPACE).svc:2380,pontoon-2=$(SCHEME)://pontoon-2.pontoon-peers.$(POD_NAMESPACE).svc:2380
        envFrom:
        - configMapRef: {name: pontoon-defaults}
        - configMapRef: {name: pontoon-settings, optional: true}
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
          requests: {cpu: "1", memory: 2Gi}
          limits: {memory: 2Gi}
        image: pontoon:latest
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        # `kubectl describe pod` shows why the container failed.
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - {name: data, mountPath: /var/lib/pontoon}
        - {name: run, mountPath: /run/pontoon}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - emptyDir: {}
        name: tmp
      # Keeps a decommissioned node from joining again for as long as its pod exists.
      - {name: run, emptyDir: {}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 10Gi}}
