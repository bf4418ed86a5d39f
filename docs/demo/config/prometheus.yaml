global:
  scrape_interval: 5s
  external_labels:
    cluster: demo
    namespace: demo

# The rules of deploy/alerts. Runbooks: docs/operate/alerts.md.
rule_files: [/etc/prometheus/alerts/piko.yaml]

scrape_configs:
  - job_name: piko
    static_configs:
      - targets: ["piko-1:8002"]
        labels: { pod: piko-1 }
      - targets: ["piko-2:8002"]
        labels: { pod: piko-2 }
      - targets: ["piko-3:8002"]
        labels: { pod: piko-3 }
