global:
  scrape_interval: 5s

rule_files:
  - alerts.yaml

scrape_configs:
  - job_name: etcd
    static_configs:
      - targets: ["etcd1:2379", "etcd2:2379", "etcd3:2379"]
