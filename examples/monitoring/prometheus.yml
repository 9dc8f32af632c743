# Scrapes three nodes from another machine. docs/guides/monitoring.md explains the steps:
#
# 1. Start each agent with `--http-bind-addr 0.0.0.0:8001`.
# 2. Save a token with the role `read` as hypercore.token, beside this file. It is needed on loopback too,
#    for the series that name services, volumes and domains.
# 3. Copy api-ca.pem from the data directory of any one node, beside this file.
# 4. List the names or addresses of your nodes in `targets`.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: hypercore
    scheme: https
    authorization:
      credentials_file: hypercore.token
    tls_config:
      ca_file: api-ca.pem
    static_configs:
      - targets: ["n1:8001", "n2:8001", "n3:8001"]
