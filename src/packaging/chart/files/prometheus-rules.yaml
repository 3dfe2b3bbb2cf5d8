# Alerts for Tetrarch: copy this file beside prometheus.yml and list it there under rule_files.
#
# Scrape each cluster in a job of its own whose name begins with "tetrarch", such as tetrarch-orders.
# If its targets have a label `namespace` or `node`, as is usual on Kubernetes, give the job `honor_labels: true`.
# Severity critical: requests fail or return wrong data, or soon will. Severity warning: the cluster
# works, but needs attention. docs/guides/troubleshooting.md has a runbook for each alert.

groups:
  - name: tetrarch-nodes
    rules:
      - alert: TetrarchClusterUnavailable
        # One alert for all causes, so that it stays while one turns into another: nodes are dead, frozen, starting,
        # without a majority, or no longer targets.
        # Homes do not count: they have an alert of their own.
        expr: >-
          count by (job) (last_over_time(up{job=~"tetrarch.*"}[1d]))
          unless count by (job) (
            up{job=~"tetrarch.*"} == 1 unless on (job, instance) tetrarch_serves{requests="linearizable"} == 0
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} is known to serve all keys"
          description: >-
            Every node is either unreachable from Prometheus or unable to read and write some linearizable keys.
            /readyz?serves=linearizable on a running node says why. Start the missing nodes or restore the network; do
            not restart running nodes.
          runbook: docs/guides/troubleshooting.md#tetrarchclusterunavailable

      - alert: TetrarchNotMonitored
        expr: absent(up{job=~"tetrarch.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus is not scraping any Tetrarch cluster"
          description: >-
            No job whose name starts with tetrarch has a target, so an outage would go unnoticed. Check the job name and
            its service discovery.
          runbook: docs/guides/troubleshooting.md#tetrarchnotmonitored

      - alert: TetrarchClusterDown
        expr: max by (job) (up{job=~"tetrarch.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "All nodes of {{ $labels.job }} are down"
          description: >-
            Prometheus cannot scrape any node. Start the nodes. If they are running, check the network and the token and
            CA certificate that Prometheus uses.
          runbook: docs/guides/troubleshooting.md#tetrarchclusterdown

      - alert: TetrarchNodeDown
        expr: up{job=~"tetrarch.*"} == 0 and on (job) max by (job) (up{job=~"tetrarch.*"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} is down"
          description: >-
            Its groups have one replica fewer, so another node failure can cost them their quorum. Start the node, or
            replace it if its disk is lost.
          runbook: docs/guides/troubleshooting.md#tetrarchnodedown

      - alert: TetrarchNodeNotServing
        # If no node serves, that is another alert.
        expr: >-
          tetrarch_serves{requests="linearizable"} == 0
          and on (job) max by (job) (tetrarch_serves{requests="linearizable"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} is running but cannot serve all keys"
          description: >-
            Other nodes can, but requests to this node fail. Its /readyz?serves=linearizable says why; the usual cause
            is a network partition.
          runbook: docs/guides/troubleshooting.md#tetrarchnodenotserving

      - alert: TetrarchNodeRestarts
        # Such a node may never be down for long enough for another alert.
        expr: changes(process_start_time_seconds{job=~"tetrarch.*"}[30m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} has restarted {{ $value }} times in 30 minutes"
          description: >-
            Each restart delays requests and interrupts the node's watches. Check the node's log, and the kernel log for
            out-of-memory kills.
          runbook: docs/guides/troubleshooting.md#tetrarchnoderestarts

      - alert: TetrarchGroupWithoutLeader
        # The first part also counts the groups of which no node that responds has a replica. The second part is for
        # nodes that do not know the number of groups.
        expr: >-
          (max by (job) (tetrarch_groups) - sum by (job) (max by (job, group) (tetrarch_group_has_leader)) > 0)
          or count by (job) (max by (job, group) (tetrarch_group_has_leader) == 0)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have no leader"
          description: >-
            Their keys cannot be read or written, because a majority of their replicas is down or unreachable. Start the
            missing nodes or restore the network between them.
          runbook: docs/guides/troubleshooting.md#tetrarchgroupwithoutleader

      - alert: TetrarchHomeUnavailable
        # A region that is cut off serves its homes. A node that is cut off may not know that a home has moved.
        expr: >-
          max by (job, namespace, zone) (tetrarch_home_served) == 0
          unless on (job, namespace) tetrarch_home_served == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Namespace {{ $labels.namespace }} of {{ $labels.job }} in zone {{ $labels.zone }} is unavailable"
          description: >-
            No node that Prometheus reaches can serve this home. Start the nodes of its zone, or restore the network. No
            other namespace depends on it.
          runbook: docs/guides/troubleshooting.md#tetrarchhomeunavailable

      - alert: TetrarchZoneHoldsMajority
        # Replicas need a while to move after nodes have joined.
        expr: min by (job, zone) (tetrarch_zone_majority_groups) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} would lose their quorum without zone {{ $labels.zone }}"
          description: >-
            At least half of their voters are in that zone. Use a replication factor of 3 or more, and run voting nodes
            in at least three zones.
          runbook: docs/guides/troubleshooting.md#tetrarchzoneholdsmajority

      - alert: TetrarchNodeSick
        # Each node reports its view of all nodes.
        expr: max by (job, node, symptom) (tetrarch_node_sick) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is sick: {{ $labels.symptom }}"
          description: >-
            It runs, but is degraded, and groups depend on it if one more node fails. Check its firewall, its link, its
            CPU or its disk, as the symptom says.
          runbook: docs/guides/troubleshooting.md#tetrarchnodesick

      - alert: TetrarchNamespaceOverloaded
        expr: sum by (job, namespace) (rate(tetrarch_admission_refusals_total[2m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Requests to namespace {{ $labels.namespace }} of {{ $labels.job }} are refused for overload"
          description: >-
            It gets more requests than can be served in time. `tetrarch kv top --ns {{ $labels.namespace }}` lists its
            busiest keys.
          runbook: docs/guides/troubleshooting.md#tetrarchnamespaceoverloaded

      - alert: TetrarchNodesDisconnected
        # A node that no other one reaches is down, which is another alert.
        expr: tetrarch_peer_connected == 0 and on (job, peer) max by (job, peer) (tetrarch_peer_connected) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }} of {{ $labels.job }}"
          description: >-
            Other nodes can reach it, so requests take a longer route and groups may tolerate fewer failures. Check the
            network between the two. A node logs why it rejects a peer.
          runbook: docs/guides/troubleshooting.md#tetrarchnodesdisconnected

      - alert: TetrarchLinkDegraded
        expr: tetrarch_degraded_links > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has a degraded link to another node"
          description: >-
            The link connects, but loses packets, has little bandwidth or breaks repeatedly, so requests take a longer
            route. `tetrarch cluster health` names its other end.
          runbook: docs/guides/troubleshooting.md#tetrarchlinkdegraded

      - alert: TetrarchLeadersChange
        expr: >-
          sum by (job, instance) (increase(tetrarch_leader_changes_total[30m]))
          > 10 * count by (job, instance) (tetrarch_group_term)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees frequent leader changes"
          description: >-
            Each leader change delays the requests to a group. The usual causes are packet loss, a stalling disk and CPU
            starvation.
          runbook: docs/guides/troubleshooting.md#tetrarchleaderschange

      - alert: TetrarchReplicasBehind
        # A replica that is being created has applied nothing.
        expr: >-
          count by (job, instance) (
            (tetrarch_group_applied_index > 0)
            < on (job, group) group_left () max by (job, group) (tetrarch_group_committed_index offset 5m)
          ) > 0
          or sum by (job, instance) (tetrarch_node_lagging_replicas) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have not caught up"
          description: >-
            Until they catch up, another node failure can stall their groups, and read=stale returns old values on this
            node. `tetrarch cluster health` names the cause.
          runbook: docs/guides/troubleshooting.md#tetrarchreplicasbehind

      - alert: TetrarchClockAhead
        expr: tetrarch_eventual_clock_lead_ms > 500
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} ms ahead of the others"
          description: >-
            During a network partition, its writes to eventual namespaces can win over later ones. Check its time
            synchronization (NTP).
          runbook: docs/guides/troubleshooting.md#tetrarchclockahead

      - alert: TetrarchReplicasDiverged
        expr: tetrarch_group_diverged > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found that the replicas of group {{ $labels.group }} have diverged"
          description: >-
            Nodes can return different values, or acknowledged writes are missing. The majority may be wrong, so do not
            delete any data directory. `tetrarch cluster health` names the nodes; replace the wrong one.
          runbook: docs/guides/troubleshooting.md#tetrarchreplicasdiverged

  - name: tetrarch-disks
    rules:
      - alert: TetrarchLogFailed
        expr: tetrarch_log_poisoned > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its write-ahead log"
          description: >-
            The node exits, and other nodes take over its groups. Check its disk, then start the node; if the disk is
            gone, replace the node.
          runbook: docs/guides/troubleshooting.md#tetrarchlogfailed

      - alert: TetrarchDiskInTrouble
        expr: tetrarch_disk_in_trouble > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is stalled or full"
          description: >-
            Other nodes have taken over its groups, which cannot count on this replica. Free disk space, or find what
            keeps the disk busy.
          runbook: docs/guides/troubleshooting.md#tetrarchdiskintrouble

      - alert: TetrarchDiskNearlyFull
        expr: >-
          tetrarch_disk_available_bytes / tetrarch_disk_total_bytes < 0.1
          or tetrarch_disk_free_inodes / tetrarch_disk_total_inodes < 0.1
          or (
            tetrarch_disk_available_bytes / tetrarch_disk_total_bytes
            and tetrarch_disk_needed_bytes > tetrarch_disk_free_bytes + tetrarch_data_bytes
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is available for writes"
          description: >-
            The disk is nearly full, or has less than 2.5 times the size of its data. When it fills, the node drops
            history and rejects writes other than deletions and lease renewals. Enlarge the disk, delete keys or
            namespaces, or shorten their history.
          runbook: docs/guides/troubleshooting.md#tetrarchdisknearlyfull

      - alert: TetrarchDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(tetrarch_log_fsync_seconds_bucket[10m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: >-
            Every write waits for an fsync on a majority of its replicas, so slow disks slow down clients. Look for
            other programs that use this disk.
          runbook: docs/guides/troubleshooting.md#tetrarchdiskslow

  - name: tetrarch-requests
    rules:
      - alert: TetrarchRequestsFail
        # Up to one failure in ten seconds is not a rate.
        expr: >-
          sum by (job, namespace) (rate(tetrarch_namespace_requests_total{result="failed"}[5m]))
          / sum by (job, namespace) (rate(tetrarch_namespace_requests_total[5m])) > 0.01
          and sum by (job, namespace) (rate(tetrarch_namespace_requests_total{result="failed"}[5m])) > 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.namespace }} of {{ $labels.job }} are failing"
          description: >-
            The nodes respond with a 5xx status. Check the other alerts, `tetrarch cluster health` and the nodes' logs.
          runbook: docs/guides/troubleshooting.md#tetrarchrequestsfail

      - alert: TetrarchRequestsRefused
        # By route, so that many reads do not hide that all locks are refused.
        expr: >-
          sum by (job, route, reason) (rate(tetrarch_http_refusals_total[5m]))
          / on (job, route) group_left () sum by (job, route) (rate(tetrarch_http_requests_total[5m])) > 0.05
          and sum by (job, route, reason) (rate(tetrarch_http_refusals_total{route!="unmatched"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is rejecting {{ $value | humanizePercentage }} of the requests to {{ $labels.route }}: {{ $labels.reason }}"
          description: >-
            An application has an invalid token, lacks a permission or has reached a limit. The audit log identifies the
            client, and `tetrarch cluster health` names a shared limit.
          runbook: docs/guides/troubleshooting.md#tetrarchrequestsrefused

      - alert: TetrarchRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, kind, le) (rate(tetrarch_namespace_request_seconds_bucket[5m]))) > 1
          and sum by (job, namespace, kind) (rate(tetrarch_namespace_request_seconds_count[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 {{ $labels.kind }} latency of {{ $labels.namespace }} in {{ $labels.job }} is {{ $value | humanizeDuration }}"
          description: >-
            Clients may time out. The usual causes are a slow disk, a busy machine and high latency between nodes.
          runbook: docs/guides/troubleshooting.md#tetrarchrequestsslow

      - alert: TetrarchQuotaNearlyUsed
        expr: max by (job, namespace) (tetrarch_namespace_quota_used_bytes / tetrarch_namespace_quota_bytes) >= 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Namespace {{ $labels.namespace }} of {{ $labels.job }} is at {{ $value | humanizePercentage }} of its quota"
          description: >-
            At the quota, writes that need more space are rejected with 507. Delete keys, shorten the history or raise
            the quota.
          runbook: docs/guides/troubleshooting.md#tetrarchquotanearlyused

      - alert: TetrarchLimitNearlyReached
        expr: max by (job, limit) (tetrarch_limit_used / tetrarch_limit_max) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is at {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}"
          description: >-
            At the limit, new requests can be rejected. `tetrarch cluster health` suggests a remedy.
          runbook: docs/guides/troubleshooting.md#tetrarchlimitnearlyreached

      - alert: TetrarchQuotaUsedUp
        expr: max by (job, namespace) (tetrarch_namespace_quota_used_bytes / tetrarch_namespace_quota_bytes) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Namespace {{ $labels.namespace }} of {{ $labels.job }} has reached its quota"
          description: >-
            Writes that need more space are rejected with 507. Delete keys, shorten the history or raise the quota.
          runbook: docs/guides/troubleshooting.md#tetrarchquotausedup

      # A write that would cross a quota is refused too, so the usage may never reach it.
      - alert: TetrarchQuotaRefusesWrites
        # A series begins with its first refusals, which `increase` does not see. So the alert also counts the series
        # that a scrape five minutes ago did not have, and those of nodes that have started since.
        expr: >-
          sum by (job) (
            increase(tetrarch_http_requests_total{status="507"}[5m]) > 0
            or (
              tetrarch_http_requests_total{status="507"} unless tetrarch_http_requests_total{status="507"} offset 5m
              and on (job, instance) up offset 5m == 1
            )
            or (tetrarch_http_requests_total{status="507"} and on (job, instance) time() - process_start_time_seconds < 300)
          ) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} is rejecting writes because of a quota"
          description: >-
            `tetrarch ns list` shows usage and quotas. Delete keys, shorten the history or raise the quota.
          runbook: docs/guides/troubleshooting.md#tetrarchquotarefuseswrites

      - alert: TetrarchConnectionsRefused
        expr: increase(tetrarch_http_connections_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is refusing client connections"
          description: >-
            It has as many connections as its open file limit allows. Raise the limit, or find the client that does not
            reuse its connections.
          runbook: docs/guides/troubleshooting.md#tetrarchconnectionsrefused

  - name: tetrarch-eventual-namespaces
    rules:
      - alert: TetrarchNamespacesDiverged
        expr: tetrarch_convergence_diverged > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} eventual namespaces differ between {{ $labels.instance }} and another node"
          description: >-
            The nodes have received the same writes but hold different data, so clients get different values. The cause
            is a bug or a disk that returns wrong data: report it, and replace the wrong node.
          runbook: docs/guides/troubleshooting.md#tetrarchnamespacesdiverged

      - alert: TetrarchDigestsWrong
        expr: tetrarch_eventual_distrusted > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has digests that do not match its data"
          description: >-
            It cannot tell whether it has the same data as the other nodes. Restart the node to recompute the digests.
          runbook: docs/guides/troubleshooting.md#tetrarchdigestswrong

      - alert: TetrarchNamespacesBehind
        # If the other node is down, that is another alert.
        expr: tetrarch_convergence_lag_seconds > 300 and on (job, instance, peer) tetrarch_peer_connected == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Replication from {{ $labels.instance }} to node {{ $labels.peer }} lags by {{ $value | humanizeDuration }}"
          description: >-
            Clients of that node read old values from eventual namespaces, and its writes may overwrite newer ones.
            Check the network between the two nodes, and their load.
          runbook: docs/guides/troubleshooting.md#tetrarchnamespacesbehind

  - name: tetrarch-backups-and-certificates
    rules:
      - alert: TetrarchBackupTooOld
        expr: >-
          time() - (max by (job) (tetrarch_backup_last_success_timestamp_seconds) > 0)
          > 2 * (max by (job) (tetrarch_backup_interval_seconds)
          or max by (job) (tetrarch_backup_expected_interval_seconds))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The latest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: >-
            At least one backup was missed. Check the job that runs `backup create` or `backup archive`, or for
            scheduled backups the log of the leader of group 0. Check that the backup location is writable.
          runbook: docs/guides/troubleshooting.md#tetrarchbackuptooold

      - alert: TetrarchBackupMissing
        expr: max by (job) (tetrarch_backup_last_success_timestamp_seconds) == 0
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has no backup"
          description: >-
            The cluster has no record of a complete backup. Run `tetrarch backup create` with a backup location. If
            backups are scheduled, the log of the leader of group 0 says why they fail.
          runbook: docs/guides/troubleshooting.md#tetrarchbackupmissing

      - alert: TetrarchBackupNotShared
        expr: max by (job) (tetrarch_backup_not_found) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} cannot find the latest backup"
          description: >-
            The backup exists only on one machine's local disk, or was deleted. Mount the same network file system on
            all nodes, or use an object store.
          runbook: docs/guides/troubleshooting.md#tetrarchbackupnotshared

      - alert: TetrarchCertificateExpires
        expr: tetrarch_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            After that, clients and other nodes cannot connect to this node. Rotate the certificate by replacing its
            files; the node reloads them without a restart.
          runbook: docs/guides/troubleshooting.md#tetrarchcertificateexpires

      - alert: TetrarchTokenExpires
        expr: max by (job) (tetrarch_tokens_expiring) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A token that is in use is about to expire"
          description: >-
            After that, its requests get 401. `tetrarch cluster health` names the token: give the application a new one.
          runbook: docs/guides/troubleshooting.md#tetrarchtokenexpires

      - alert: TetrarchAuditRecordsLost
        # `increase` does not see a loss between the start of a node and its first scrape.
        expr: >-
          increase(tetrarch_audit_records_lost_total{kind="admin"}[10m]) > 0
          or (tetrarch_audit_records_lost_total{kind="admin"} > 0 and on (job, instance) time() - process_start_time_seconds < 600)
        labels:
          severity: warning
        annotations:
          summary: "The audit log of {{ $labels.instance }} has lost records of administrative changes"
          description: >-
            Its disk is full, has failed or is too slow. The node's log has the error.
          runbook: docs/guides/troubleshooting.md#tetrarchauditrecordslost
