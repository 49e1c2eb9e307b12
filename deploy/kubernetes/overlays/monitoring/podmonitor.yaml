# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
# This names the job. Rules and dashboards for etcd look for jobs with etcd in their names.
metadata:
  name: pontoon-etcd
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon}
  podMetricsEndpoints:
  - port: metrics
