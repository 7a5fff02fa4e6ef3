# Scrapes servers that have metricsExporterType=PROM. List every master and slave, each by its brokerIP1, every proxy in
# cluster mode, and every controller.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: rocketmq
    static_configs: &brokers
      - targets: ["127.0.0.1:5557"]

  # Only for dashboards and rules written for rocketmq-exporter.
  - job_name: rocketmq-legacy
    metrics_path: /metrics/legacy
    static_configs: *brokers
