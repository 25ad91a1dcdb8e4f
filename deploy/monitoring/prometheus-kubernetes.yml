# A configuration for Prometheus in Kubernetes, which needs the permission to get, list and watch pods.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: natsfabric
    # Pods are scraped directly, because in an outage they are not ready and a Service would leave them out.
    kubernetes_sd_configs:
      - role: pod
        selectors:
          - {role: pod, label: natsfabric/scrape=true}
    relabel_configs:
      - {action: keep, source_labels: [__meta_kubernetes_pod_container_port_name], regex: http}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
