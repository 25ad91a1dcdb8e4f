# A configuration for Prometheus on a machine that runs fabric-web.service. Use it as it is, or merge it into yours.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: natsfabric
    static_configs:
      # One fabric-node web reports every problem of its fabric. Also list the processes that have --http, if you want
      # their own metrics and the alerts about single processes.
      - targets: ["127.0.0.1:8224"]
