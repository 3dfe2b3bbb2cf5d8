# Scrapes a Tetrarch cluster. Paths are relative to this file. Create the token in this directory:
#
#   tetrarch auth set-user --role monitor prometheus
#   tetrarch auth create-token --out tetrarch.token prometheus

global:
  evaluation_interval: 15s

rule_files: [prometheus-rules.yaml]

scrape_configs:
  # The alert rules need one job for each cluster, with a name that begins with "tetrarch".
  - job_name: tetrarch
    scrape_interval: 15s
    # Keeps Tetrarch's labels `namespace` and `node` if the targets have such labels too.
    honor_labels: true
    scheme: https
    tls_config:
      ca_file: tetrarch-ca.pem
    authorization:
      credentials_file: tetrarch.token
    file_sd_configs:
      - files: ["targets/node-*.yml"]
