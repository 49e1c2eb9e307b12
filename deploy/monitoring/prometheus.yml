# Scrapes the nodes of a Pontoon cluster. See docs/operate/monitoring.md.
global:
  scrape_interval: 30s
  evaluation_interval: 30s

rule_files:
  - rules.yml
  # etcd's own rules work unchanged. Generate the file from contrib/mixin in etcd's repository:
  # - etcd-prometheusRules.yaml

scrape_configs:
  # The job name must contain "etcd": etcd's rules and dashboards select on it.
  - job_name: pontoon-etcd
    static_configs:
      # The client URLs, or those of --listen-metrics-urls.
      - targets: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]
    # For nodes with TLS:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/pontoon/ca.crt
    #   cert_file: /etc/prometheus/pontoon/client.crt
    #   key_file: /etc/prometheus/pontoon/client.key
