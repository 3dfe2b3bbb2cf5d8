# Cases in which the rules must alert, and cases in which they must not.
# Run them with `promtool test rules tests/cluster/monitoring/alerts/rules.test.yaml`.

rule_files: [../../../../src/packaging/chart/files/prometheus-rules.yaml]
evaluation_interval: 1m

tests:
  - name: a node restarts for an upgrade, later another one stays away; other jobs do not count
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1 1 1 0 0 1x20"}
      - {series: 'up{job="tetrarch-a", instance="n2"}', values: "1x10 0x20"}
      - {series: 'up{job="tetrarch-a", instance="n3"}', values: "1x30"}
      - {series: 'up{job="other", instance="x"}', values: "0x30"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="TetrarchNodeDown", instance="n2"}', value: 1}]
    alert_rule_test:
      - eval_time: 20m
        alertname: TetrarchNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: tetrarch-a, instance: n2}
            exp_annotations:
              summary: Node n2 of tetrarch-a is down
              description: "Its groups have one replica fewer, so another node failure can cost them their quorum. Start the node, or replace it if its disk is lost."
              runbook: docs/guides/troubleshooting.md#tetrarchnodedown

  - name: all nodes are down
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1 0x20"}
      - {series: 'up{job="tetrarch-a", instance="n2"}', values: "1 0x20"}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="TetrarchClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="TetrarchClusterUnavailable", severity="critical"}', value: 1}

  - name: the targets of the only cluster disappear from service discovery
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1 1 stale"}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="TetrarchClusterUnavailable", job="tetrarch-a"}', value: 1}
          - {labels: '{alertname="TetrarchNotMonitored"}', value: 1}

  - name: during an upgrade the only node of the new release does not serve yet, and the old one has no such metric
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="old"}', values: "1x10"}
      - {series: 'up{job="tetrarch-a", instance="new"}', values: "1x10"}
      - {series: 'tetrarch_serves{job="tetrarch-a", instance="new", requests="linearizable"}', values: "0x10"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{severity="critical"})
        eval_time: 8m

  - name: all copies of one of three groups are on dead nodes, so no node has a metric of it
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1x10"}
      - {series: 'tetrarch_groups{job="tetrarch-a", instance="n1"}', values: "3x10"}
      - {series: 'tetrarch_group_has_leader{job="tetrarch-a", instance="n1", group="0"}', values: "1x10"}
      - {series: 'tetrarch_group_has_leader{job="tetrarch-a", instance="n1", group="1"}', values: "1x10"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="TetrarchGroupWithoutLeader"}', value: 1}]

  - name: one home is down, one is cut off, one has moved away from a cut-off node, one is deleted
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="us"}', values: "1x20"}
      - {series: 'tetrarch_serves{job="tetrarch-a", instance="us", requests="linearizable"}', values: "1x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="us", namespace="down", zone="ap"}', values: "1 0x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="eu", namespace="down", zone="ap"}', values: "1 0x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="us", namespace="cut", zone="eu"}', values: "1 0x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="eu", namespace="cut", zone="eu"}', values: "1x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="us", namespace="moved", zone="us"}', values: "1x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="eu", namespace="moved", zone="ap"}', values: "0x20"}
      - {series: 'tetrarch_home_served{job="tetrarch-a", instance="us", namespace="gone", zone="ap"}', values: "0x3 stale"}
    promql_expr_test:
      - expr: count by (alertname, namespace, zone) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="TetrarchHomeUnavailable", namespace="down", zone="ap"}', value: 1}]

  - name: a node restarts again and again, another one twice; other programs do not count
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1x20"}
      - {series: 'process_start_time_seconds{job="tetrarch-a", instance="n1"}', values: "0+60x20"}
      - {series: 'process_start_time_seconds{job="tetrarch-a", instance="n2"}', values: "0x5 300x5 600x10"}
      - {series: 'process_start_time_seconds{job="other", instance="x"}', values: "0+60x20"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="TetrarchNodeRestarts", instance="n1"}', value: 1}]

  - name: quotas of which 89 %, 90 % and all are used
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1x20"}
      - {series: 'tetrarch_namespace_quota_bytes{namespace="fine"}', values: "100x20"}
      - {series: 'tetrarch_namespace_quota_used_bytes{namespace="fine"}', values: "89x20"}
      - {series: 'tetrarch_namespace_quota_bytes{namespace="nearly"}', values: "100x20"}
      - {series: 'tetrarch_namespace_quota_used_bytes{namespace="nearly"}', values: "90x20"}
      - {series: 'tetrarch_namespace_quota_bytes{namespace="full"}', values: "100x20"}
      - {series: 'tetrarch_namespace_quota_used_bytes{namespace="full"}', values: "100x20"}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="TetrarchQuotaNearlyUsed", namespace="nearly"}', value: 1}
          - {labels: '{alertname="TetrarchQuotaNearlyUsed", namespace="full"}', value: 1}
          - {labels: '{alertname="TetrarchQuotaUsedUp", namespace="full"}', value: 1}

  - name: large writes are refused while a quarter of the quota is free
    interval: 1m
    input_series:
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1x20"}
      - {series: 'tetrarch_http_requests_total{job="tetrarch-a", status="507"}', values: "1+3x20"}
      - {series: 'tetrarch_http_requests_total{job="tetrarch-b", status="507"}', values: "7x20"}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="TetrarchQuotaRefusesWrites", job="tetrarch-a"}', value: 1}]

  - name: one burst of refusals is the first sample of its series
    interval: 1m
    input_series:
      # The node has run for long.
      - {series: 'up{job="tetrarch-a", instance="n1"}', values: "1x30"}
      - {series: 'process_start_time_seconds{job="tetrarch-a", instance="n1"}', values: "0x30"}
      - {series: 'tetrarch_http_requests_total{job="tetrarch-a", instance="n1", status="507"}', values: "_x10 40x20"}
      # The node starts, and refuses before its first scrape.
      - {series: 'up{job="tetrarch-b", instance="n1"}', values: "_x10 1x20"}
      - {series: 'process_start_time_seconds{job="tetrarch-b", instance="n1"}', values: "_x10 590x20"}
      - {series: 'tetrarch_http_requests_total{job="tetrarch-b", instance="n1", status="507"}', values: "_x10 40x20"}
      # Prometheus begins to scrape a node whose refusals may be old.
      - {series: 'up{job="tetrarch-c", instance="n1"}', values: "0x9 1x20"}
      - {series: 'process_start_time_seconds{job="tetrarch-c", instance="n1"}', values: "_x10 0x20"}
      - {series: 'tetrarch_http_requests_total{job="tetrarch-c", instance="n1", status="507"}', values: "_x10 40x20"}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="TetrarchQuotaRefusesWrites", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{job="tetrarch-a"}', value: 1}, {labels: '{job="tetrarch-b"}', value: 1}]
      - {expr: 'ALERTS{alertname="TetrarchQuotaRefusesWrites"}', eval_time: 17m, exp_samples: []}

  - name: two of three nodes are cut off, so group 2 has no leader; group 1 is elected again in time
    interval: 1m
    input_series:
      - &monitored {series: 'up{job="tetrarch-z", instance="z1"}', values: "1x300"}
      - {series: 'tetrarch_group_has_leader{job="tetrarch-a", instance="n1", group="1"}', values: "1 1 0 1x10"}
      - {series: 'tetrarch_group_has_leader{job="tetrarch-a", instance="n1", group="2"}', values: "1 1 0x10"}
      - {series: 'tetrarch_group_has_leader{job="tetrarch-a", instance="n2", group="3"}', values: "0x12"}
      - {series: 'tetrarch_group_has_leader{job="tetrarch-a", instance="n1", group="3"}', values: "1x12"}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="TetrarchGroupWithoutLeader", job="tetrarch-a"}', value: 1}]

  - name: zone a keeps the majority of groups; replicas move out of zone b in time, which a cut-off node does not see
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_zone_majority_groups{job="tetrarch-a", instance="n1", zone="a"}', values: "13x90"}
      - {series: 'tetrarch_zone_majority_groups{job="tetrarch-a", instance="n1", zone="b"}', values: "4x30 0x60"}
      - {series: 'tetrarch_zone_majority_groups{job="tetrarch-a", instance="n2", zone="b"}', values: "4x90"}
    promql_expr_test:
      - expr: count by (alertname, zone) (ALERTS{alertstate="firing"})
        eval_time: 50m
      - expr: count by (alertname, zone) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{alertname="TetrarchZoneHoldsMajority", zone="a"}', value: 1}]

  - name: two nodes do not reach each other; a dead node is reached by none
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_peer_connected{job="tetrarch-a", instance="n1", peer="2"}', values: "0x20"}
      - {series: 'tetrarch_peer_connected{job="tetrarch-a", instance="n3", peer="2"}', values: "1x20"}
      - {series: 'tetrarch_peer_connected{job="tetrarch-a", instance="n1", peer="4"}', values: "0x20"}
      - {series: 'tetrarch_peer_connected{job="tetrarch-a", instance="n3", peer="4"}', values: "0x20"}
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="TetrarchNodesDisconnected", instance="n1", peer="2"}', value: 1}]

  - name: one link stays degraded, and another was so for a moment
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_degraded_links{job="tetrarch-a", instance="n1"}', values: "0 1x20"}
      - {series: 'tetrarch_degraded_links{job="tetrarch-a", instance="n2"}', values: "0x8 1x3 0x9"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TetrarchLinkDegraded", instance="n1"}', value: 1}]

  - name: two nodes hold a third one sick, and another was so for a moment
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_node_sick{job="tetrarch-a", instance="n1", node="3", symptom="slow_link"}', values: "_ 1x20"}
      - {series: 'tetrarch_node_sick{job="tetrarch-a", instance="n2", node="3", symptom="slow_link"}', values: "_ 1x20"}
      - {series: 'tetrarch_node_sick{job="tetrarch-a", instance="n1", node="2", symptom="cpu_starved"}', values: "_x9 1 stale"}
    promql_expr_test:
      - expr: count by (alertname, node, symptom) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="TetrarchNodeSick", node="3", symptom="slow_link"}', value: 1}]

  - name: one namespace is refused for a moment, and another one for long
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_admission_refusals_total{job="tetrarch-a", instance="n1", namespace="burst"}', values: "1x8 5000x6"}
      - {series: 'tetrarch_admission_refusals_total{job="tetrarch-a", instance="n1", namespace="noisy"}', values: "1+600x15"}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="TetrarchNamespaceOverloaded", namespace="noisy"}', value: 1}]

  - name: a rolling upgrade changes each leader a few times, a bad network changes them for hours
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_group_term{job="tetrarch-a", instance="n1", group="1"}', values: "1x60"}
      - {series: 'tetrarch_leader_changes_total{job="tetrarch-a", instance="n1"}', values: "0x10 3x10 4x10 6x30"}
      - {series: 'tetrarch_group_term{job="tetrarch-b", instance="n1", group="1"}', values: "1x60"}
      - {series: 'tetrarch_leader_changes_total{job="tetrarch-b", instance="n1"}', values: "0+1x60"}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: [{labels: '{alertname="TetrarchLeadersChange", job="tetrarch-b"}', value: 1}]

  - name: a busy follower is a scrape behind, another one has stopped, a new copy has applied nothing
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_group_committed_index{job="tetrarch-a", instance="n1", group="1"}', values: "1000+60000x40"}
      - {series: 'tetrarch_group_applied_index{job="tetrarch-a", instance="n1", group="1"}', values: "1000+60000x40"}
      - {series: 'tetrarch_group_applied_index{job="tetrarch-a", instance="n2", group="1"}', values: "1000 1000+60000x39"}
      - {series: 'tetrarch_group_applied_index{job="tetrarch-a", instance="n3", group="1"}', values: "1000x40"}
      - {series: 'tetrarch_group_applied_index{job="tetrarch-a", instance="n4", group="1"}', values: "0x40"}
      - {series: 'tetrarch_node_lagging_replicas{job="tetrarch-a", instance="n2", cause="copy"}', values: "0x25 1x5 0x10"}
      - {series: 'tetrarch_node_lagging_replicas{job="tetrarch-a", instance="n5", cause="no_space"}', values: "1x40"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="TetrarchReplicasBehind", instance="n3"}', value: 1}
          - {labels: '{alertname="TetrarchReplicasBehind", instance="n5"}', value: 1}

  - name: disks
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_disk_in_trouble{instance="hangs"}', values: "0 1x20"}
      - {series: 'tetrarch_disk_in_trouble{instance="fine"}', values: "0x20"}
      - {series: 'tetrarch_log_poisoned{instance="broken"}', values: "0 1x20"}
      - {series: 'tetrarch_log_poisoned{instance="fine"}', values: "0x20"}
      - {series: 'tetrarch_disk_free_bytes{instance="full"}', values: "40x20"}
      - {series: 'tetrarch_disk_available_bytes{instance="full"}', values: "9x20"}
      - {series: 'tetrarch_disk_total_bytes{instance="full"}', values: "100x20"}
      - {series: 'tetrarch_disk_available_bytes{instance="fine"}', values: "30x20"}
      - {series: 'tetrarch_disk_total_bytes{instance="fine"}', values: "100x20"}
      - {series: 'tetrarch_disk_free_bytes{instance="fine"}', values: "35x20"}
      - {series: 'tetrarch_data_bytes{instance="fine"}', values: "2x20"}
      - {series: 'tetrarch_disk_needed_bytes{instance="fine"}', values: "5x20"}
      - {series: 'tetrarch_disk_available_bytes{instance="outgrown"}', values: "40x20"}
      - {series: 'tetrarch_disk_total_bytes{instance="outgrown"}', values: "100x20"}
      - {series: 'tetrarch_disk_free_bytes{instance="outgrown"}', values: "50x20"}
      - {series: 'tetrarch_data_bytes{instance="outgrown"}', values: "50x20"}
      - {series: 'tetrarch_disk_needed_bytes{instance="outgrown"}', values: "125x20"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="slow", le="0.5"}', values: "0+50x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="slow", le="1"}', values: "0+100x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="slow", le="+Inf"}', values: "0+100x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="fine", le="0.5"}', values: "0+100x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="fine", le="1"}', values: "0+100x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="fine", le="+Inf"}', values: "0+100x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="idle", le="1"}', values: "5x30"}
      - {series: 'tetrarch_log_fsync_seconds_bucket{instance="idle", le="+Inf"}', values: "5x30"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="TetrarchDiskInTrouble", instance="hangs"}', value: 1}
          - {labels: '{alertname="TetrarchLogFailed", instance="broken"}', value: 1}
          - {labels: '{alertname="TetrarchDiskNearlyFull", instance="full"}', value: 1}
          - {labels: '{alertname="TetrarchDiskNearlyFull", instance="outgrown"}', value: 1}
          - {labels: '{alertname="TetrarchDiskSlow", instance="slow"}', value: 1}

  - name: requests of a namespace fail and are slow; a single failure in an idle one is no rate
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_namespace_requests_total{namespace="bad", kind="read", result="ok"}', values: "0+900x30"}
      - {series: 'tetrarch_namespace_requests_total{namespace="bad", kind="read", result="failed"}', values: "0+100x30"}
      - {series: 'tetrarch_namespace_requests_total{namespace="idle", kind="read", result="ok"}', values: "0+1x30"}
      - {series: 'tetrarch_namespace_requests_total{namespace="idle", kind="read", result="failed"}', values: "0+1x30"}
      - {series: 'tetrarch_namespace_request_seconds_bucket{namespace="bad", kind="read", le="1"}', values: "0+900x30"}
      - {series: 'tetrarch_namespace_request_seconds_bucket{namespace="bad", kind="read", le="5"}', values: "0+1000x30"}
      - {series: 'tetrarch_namespace_request_seconds_bucket{namespace="bad", kind="read", le="+Inf"}', values: "0+1000x30"}
      - {series: 'tetrarch_namespace_request_seconds_count{namespace="bad", kind="read"}', values: "0+1000x30"}
      - {series: 'tetrarch_namespace_request_seconds_bucket{namespace="good", kind="read", le="1"}', values: "0+1000x30"}
      - {series: 'tetrarch_namespace_request_seconds_bucket{namespace="good", kind="read", le="+Inf"}', values: "0+1000x30"}
      - {series: 'tetrarch_namespace_request_seconds_count{namespace="good", kind="read"}', values: "0+1000x30"}
      - {series: 'tetrarch_http_connections_refused_total{instance="n1"}', values: "0x5 0+10x25"}
      - {series: 'tetrarch_http_connections_refused_total{instance="n2"}', values: "7x30"}
    promql_expr_test:
      - expr: count by (alertname, namespace, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="TetrarchRequestsFail", namespace="bad"}', value: 1}
          - {labels: '{alertname="TetrarchRequestsSlow", namespace="bad"}', value: 1}
          - {labels: '{alertname="TetrarchConnectionsRefused", instance="n1"}', value: 1}

  - name: replicas of one group have diverged
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_group_diverged{instance="n1", group="1"}', values: "0x5"}
      - {series: 'tetrarch_group_diverged{instance="n1", group="2"}', values: "0 1x5"}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="TetrarchReplicasDiverged", group="2"}', value: 1}

  - name: eventual namespaces; a node that is down is another alert
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_convergence_diverged{instance="n1"}', values: "0 2x20"}
      - {series: 'tetrarch_eventual_distrusted{instance="n1", namespace="2"}', values: "0 1x20"}
      - {series: 'tetrarch_eventual_clock_lead_ms{instance="n2"}', values: "900x20"}
      - {series: 'tetrarch_eventual_clock_lead_ms{instance="n1"}', values: "20x20"}
      - {series: 'tetrarch_convergence_lag_seconds{instance="n1", peer="2"}', values: "0+60x20"}
      - {series: 'tetrarch_peer_connected{instance="n1", peer="2"}', values: "1x20"}
      - {series: 'tetrarch_convergence_lag_seconds{instance="n1", peer="3"}', values: "0+60x20"}
      - {series: 'tetrarch_peer_connected{instance="n1", peer="3"}', values: "0x20"}
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="TetrarchNamespacesDiverged", instance="n1"}', value: 1}
          - {labels: '{alertname="TetrarchDigestsWrong", instance="n1"}', value: 1}
          - {labels: '{alertname="TetrarchClockAhead", instance="n2"}', value: 1}
          - {labels: '{alertname="TetrarchNamespacesBehind", instance="n1", peer="2"}', value: 1}

  - name: all locks are refused beside many reads; rare refusals, a short burst, and unknown paths
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_http_requests_total{route="locks"}', values: "0+60x20"}
      - {series: 'tetrarch_http_refusals_total{route="locks", reason="limit"}', values: "0+60x20"}
      - {series: 'tetrarch_http_requests_total{route="keys"}', values: "0+60000x20"}
      - {series: 'tetrarch_http_refusals_total{route="keys", reason="forbidden"}', values: "0+600x20"}
      - {series: 'tetrarch_http_refusals_total{route="keys", reason="limit"}', values: "0x12 50000x7"}
      - {series: 'tetrarch_http_requests_total{route="unmatched"}', values: "0+60x20"}
      - {series: 'tetrarch_http_refusals_total{route="unmatched", reason="unauthenticated"}', values: "0+60x20"}
    promql_expr_test:
      - expr: count by (alertname, route) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="TetrarchRequestsRefused", route="locks"}', value: 1}

  - name: shared limits
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_limit_used{limit="leases"}', values: "80x20"}
      - {series: 'tetrarch_limit_max{limit="leases"}', values: "100x20"}
      - {series: 'tetrarch_limit_used{limit="users"}', values: "79x20"}
      - {series: 'tetrarch_limit_max{limit="users"}', values: "100x20"}
    promql_expr_test:
      - expr: count by (alertname, limit) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="TetrarchLimitNearlyReached", limit="leases"}', value: 1}

  - name: backups each hour, of which one is missing, and of which none was ever made; certificates
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_backup_interval_seconds{job="late"}', values: "3600x300"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="late"}', values: "60x300"}
      - {series: 'tetrarch_backup_interval_seconds{job="fine"}', values: "3600x300"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="fine"}', values: "0+60x300"}
      - {series: 'tetrarch_backup_interval_seconds{job="never"}', values: "3600x300"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="never"}', values: "0x300"}
      - {series: 'tetrarch_tls_certificate_expiry_timestamp_seconds{job="fine"}', values: "2000000x300"}
      - {series: 'tetrarch_tls_certificate_expiry_timestamp_seconds{job="late"}', values: "600000x300"}
      - {series: 'tetrarch_backup_not_found{job="fine"}', values: "0x300"}
      - {series: 'tetrarch_backup_not_found{job="late"}', values: "1x300"}
      - {series: 'tetrarch_tokens_expiring{job="fine"}', values: "0x300"}
      - {series: 'tetrarch_tokens_expiring{job="late"}', values: "1x300"}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples:
          - {labels: '{alertname="TetrarchBackupTooOld", job="late"}', value: 1}
          - {labels: '{alertname="TetrarchBackupMissing", job="never"}', value: 1}
          - {labels: '{alertname="TetrarchCertificateExpires", job="late"}', value: 1}
          - {labels: '{alertname="TetrarchBackupNotShared", job="late"}', value: 1}
          - {labels: '{alertname="TetrarchTokenExpires", job="late"}', value: 1}

  - name: backups without a schedule, by a daily job, an archive, one that has stopped, and by nobody
    interval: 5m
    input_series:
      - *monitored
      - {series: 'tetrarch_backup_expected_interval_seconds{job="daily"}', values: "86400x50"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="daily"}', values: "60x50"}
      - {series: 'tetrarch_backup_expected_interval_seconds{job="archive"}', values: "1800x50"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="archive"}', values: "1+300x50"}
      - {series: 'tetrarch_backup_expected_interval_seconds{job="stopped"}', values: "1800x50"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="stopped"}', values: "60x50"}
      - {series: 'tetrarch_backup_expected_interval_seconds{job="never"}', values: "86400x50"}
      - {series: 'tetrarch_backup_last_success_timestamp_seconds{job="never"}', values: "0x50"}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples:
          - {labels: '{alertname="TetrarchBackupTooOld", job="stopped"}', value: 1}
          - {labels: '{alertname="TetrarchBackupMissing", job="never"}', value: 1}

  - name: an audit log that loses administrative records, and one that loses refusals
    interval: 1m
    input_series:
      - *monitored
      - {series: 'tetrarch_audit_records_lost_total{instance="n1", kind="admin"}', values: "0x5 1x5"}
      - {series: 'tetrarch_audit_records_lost_total{instance="n2", kind="refusal"}', values: "0+9x10"}
      # This node loses a record before its first scrape.
      - {series: 'process_start_time_seconds{instance="n3"}', values: "_x5 290x5"}
      - {series: 'tetrarch_audit_records_lost_total{instance="n3", kind="admin"}', values: "_x5 1x5"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="TetrarchAuditRecordsLost", instance="n1"}', value: 1}
          - {labels: '{alertname="TetrarchAuditRecordsLost", instance="n3"}', value: 1}
