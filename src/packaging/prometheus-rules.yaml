# Alerts for Tetrarch: copy this file beside prometheus.yml and list it there under rule_files.
#
# Scrape each cluster in a job of its own whose name begins with "tetrarch", such as tetrarch-orders.
# Severity critical: clients are refused, or soon will be. Severity warning: the cluster serves all
# requests, but somebody must act. docs/guides/monitoring.md says more.

groups:
  - name: tetrarch-nodes
    rules:
      - alert: TetrarchClusterUnavailable
        # One alert for all causes, so that it stays while one turns into another: nodes are dead, frozen, starting,
        # without a majority, or no longer targets. A node of release 0.2.0 counts as serving if it answers.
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
            Each node either does not answer Prometheus, or cannot read and write some linearizable keys. /readyz of
            a node that runs says why. Start the missing nodes, or restore the network; do not restart those that run.
          runbook: docs/guides/monitoring.md#health-checks

      - alert: TetrarchNotMonitored
        expr: absent(up{job=~"tetrarch.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus scrapes no cluster of Tetrarch"
          description: >-
            No job whose name begins with tetrarch has a target, so an outage would cause no alert. Look at the name
            of the job and at its service discovery.
          runbook: docs/guides/monitoring.md#alerts-and-dashboard

      - alert: TetrarchClusterDown
        expr: max by (job) (up{job=~"tetrarch.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} answers"
          description: >-
            Clients get no responses, or Prometheus reaches no node. Start the nodes again. If they run, look
            at the network and at the token with which Prometheus asks.
          runbook: docs/reference/operations.md#start-stop-restart

      - alert: TetrarchNodeDown
        expr: up{job=~"tetrarch.*"} == 0 and on (job) max by (job) (up{job=~"tetrarch.*"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} does not answer"
          description: >-
            Other nodes lead its groups, and these have a copy less: the failure of another node can stop them.
            Start the node again, or replace it if its disk is lost.
          runbook: docs/guides/membership.md#replacing-a-node

      - alert: TetrarchNodeNotServing
        # If no node serves, that is another alert.
        expr: >-
          tetrarch_serves{requests="linearizable"} == 0
          and on (job) max by (job) (tetrarch_serves{requests="linearizable"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} runs, but does not serve all keys"
          description: >-
            Other nodes serve them, but clients that ask only this node are refused. Its /readyz says why; the usual
            cause is that it is cut off from the others.
          runbook: docs/guides/monitoring.md#health-checks

      - alert: TetrarchNodeRestarts
        # Such a node may never be down for long enough for another alert.
        expr: changes(process_start_time_seconds{job=~"tetrarch.*"}[30m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.job }} has started {{ $value }} times in half an hour"
          description: >-
            Each end of the process delays requests, and ends the node's watches. Its log, or that of the kernel, says
            why it ends.
          runbook: docs/reference/operations.md#troubleshooting

      - alert: TetrarchGroupWithoutLeader
        # The first part also counts the groups of which no node that answers has a copy. The second part is for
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
            The keys of these groups can be neither read nor written, because a majority of their copies is down
            or unreachable. Start the missing nodes, or restore the network between them.
          runbook: docs/guides/recovery.md#when-a-majority-is-lost

      - alert: TetrarchZoneHoldsMajority
        # Replicas need a while to move after nodes have joined.
        expr: min by (job, zone) (tetrarch_zone_majority_groups) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} do not survive the loss of zone {{ $labels.zone }}"
          description: >-
            They have half of their votes or more there. Keep at least three copies, and run nodes that vote in at
            least three zones.
          runbook: docs/guides/membership.md#zones

      - alert: TetrarchNodesDisconnected
        # A node that no other one reaches is down, which is another alert.
        expr: tetrarch_peer_connected == 0 and on (job, peer) max by (job, peer) (tetrarch_peer_connected) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not reach node {{ $labels.peer }} of {{ $labels.job }}"
          description: >-
            Other nodes reach it, so requests take a longer way, and groups may lack a copy that counts. Look at
            the network between the two. A node that refuses another one says why in its log.
          runbook: docs/guides/proxies.md#network-and-access-control

      - alert: TetrarchLeadersChange
        expr: >-
          sum by (job, instance) (increase(tetrarch_leader_changes_total[30m]))
          > 10 * count by (job, instance) (tetrarch_group_term)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Leaders change again and again, as {{ $labels.instance }} sees it"
          description: >-
            Each change delays the requests to a group. The usual causes are a network that loses packets, a disk
            that hangs, and a machine without processor time.
          runbook: docs/reference/operations.md#elections-and-idle-groups

      - alert: TetrarchReplicasBehind
        # A copy that is just being made has applied nothing.
        expr: >-
          count by (job, instance) (
            (tetrarch_group_applied_index > 0)
            < on (job, group) group_left () max by (job, group) (tetrarch_group_committed_index offset 5m)
          ) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} copies on {{ $labels.instance }} are more than five minutes behind"
          description: >-
            Until they have caught up, the failure of another node can stop their groups, and reads with
            read=stale return old values there. Look at the load and the disk of this node.
          runbook: docs/guides/monitoring.md#slow-and-lagging-nodes

      - alert: TetrarchClockAhead
        expr: tetrarch_eventual_clock_lead_ms > 500
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} ms ahead of the others"
          description: >-
            While the node is cut off, its writes to eventual namespaces can win against later ones. Look at its
            time synchronization (NTP).
          runbook: docs/guides/monitoring.md#slow-and-lagging-nodes

      - alert: TetrarchReplicasDiverged
        expr: tetrarch_group_diverged > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found that the replicas of group {{ $labels.group }} have diverged"
          description: >-
            Clients can get different values at different nodes, or acknowledged writes are missing. The majority may
            be wrong, so delete no data directory. `tetrarch cluster health` names the nodes; replace the wrong one.
          runbook: docs/guides/recovery.md#diverged-replicas

  - name: tetrarch-disks
    rules:
      - alert: TetrarchLogFailed
        expr: tetrarch_log_poisoned > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its log"
          description: >-
            The node stops, and other nodes lead its groups. Check its disk, then start the node again; if the disk
            is gone, replace the node.
          runbook: docs/reference/operations.md#troubleshooting

      - alert: TetrarchDiskInTrouble
        expr: tetrarch_disk_in_trouble > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs or is full"
          description: >-
            Other nodes lead the groups of this node, which counts as failed for them. Free disk space, or look for
            what keeps the disk busy.
          runbook: docs/reference/operations.md#data-directory-and-disk-space

      - alert: TetrarchDiskNearlyFull
        expr: (tetrarch_disk_available_bytes or tetrarch_disk_free_bytes) / tetrarch_disk_total_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} are left for writes"
          description: >-
            A node whose disk is full gives up histories, and takes only deletions and renewals. Delete keys or
            namespaces, shorten histories, or enlarge the disk.
          runbook: docs/reference/operations.md#data-directory-and-disk-space

      - alert: TetrarchDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(tetrarch_log_fsync_seconds_bucket[10m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          description: >-
            Each write waits until a majority of the copies is on disk, so clients notice slow disks. Look for other
            programs that use this disk.
          runbook: docs/reference/operations.md#data-directory-and-disk-space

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
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.namespace }} of {{ $labels.job }} fail"
          description: >-
            The nodes answer them with a status of 500 or above. The other alerts, GET /v1/cluster/overview and the
            logs of the nodes say why.
          runbook: docs/reference/operations.md#troubleshooting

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
          summary: "{{ $labels.job }} refuses {{ $value | humanizePercentage }} of the requests to {{ $labels.route }}: {{ $labels.reason }}"
          description: >-
            An application has an expired token, lacks a right, or has reached a limit. The audit log names the
            client, and `tetrarch cluster health` a shared limit.
          runbook: docs/guides/monitoring.md#refused-requests

      - alert: TetrarchRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, kind, le) (rate(tetrarch_namespace_request_seconds_bucket[5m]))) > 1
          and sum by (job, namespace, kind) (rate(tetrarch_namespace_request_seconds_count[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One {{ $labels.kind }} in a hundred to {{ $labels.namespace }} of {{ $labels.job }} takes {{ $value | humanizeDuration }}"
          description: >-
            Clients wait, and may give up. The usual causes are a slow disk, a busy machine, and nodes that are far
            from each other.
          runbook: docs/guides/monitoring.md#slow-and-lagging-nodes

      - alert: TetrarchQuotaNearlyUsed
        expr: max by (job, namespace) (tetrarch_namespace_quota_used_bytes / tetrarch_namespace_quota_bytes) >= 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Namespace {{ $labels.namespace }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its quota"
          description: >-
            Writes that need more space will be refused with 507. Delete keys, shorten the history, or raise the quota.
          runbook: docs/guides/monitoring.md#quotas

      - alert: TetrarchLimitNearlyReached
        expr: max by (job, limit) (tetrarch_limit_used / tetrarch_limit_max) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}"
          description: >-
            At the limit, new work can be refused. `tetrarch cluster health` names the remedy.
          runbook: docs/guides/monitoring.md#shared-limits

      - alert: TetrarchQuotaUsedUp
        expr: max by (job, namespace) (tetrarch_namespace_quota_used_bytes / tetrarch_namespace_quota_bytes) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Namespace {{ $labels.namespace }} of {{ $labels.job }} has used up its quota"
          description: >-
            Writes that need more space are refused with 507. Delete keys, shorten the history, or raise the quota.
          runbook: docs/guides/monitoring.md#quotas

      # A write that would cross a quota is refused too, so the usage may never reach it.
      - alert: TetrarchQuotaRefusesWrites
        expr: sum by (job) (increase(tetrarch_http_requests_total{status="507"}[5m])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} refuses writes because of a quota"
          description: >-
            `tetrarch ns list` shows usage and quotas. Delete keys, shorten the history, or raise the quota.
          runbook: docs/guides/monitoring.md#quotas

      - alert: TetrarchConnectionsRefused
        expr: increase(tetrarch_http_connections_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses connections of clients"
          description: >-
            It has as many as its limit of open files allows. Raise the limit, or find the client that opens
            connections and does not reuse them.
          runbook: docs/reference/operations.md#open-file-limit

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
            The nodes know the same writes but hold different data, so clients get different values. The cause is a
            bug or a disk that returns wrong data: report it, and replace the wrong node.
          runbook: docs/reference/operations.md#troubleshooting

      - alert: TetrarchDigestsWrong
        expr: tetrarch_eventual_distrusted > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has digests that do not fit its data"
          description: >-
            It cannot tell whether it has the same data as the other nodes. Restart the node, which computes the
            digests again.
          runbook: docs/reference/operations.md#troubleshooting

      - alert: TetrarchNamespacesBehind
        # If the other node is down, that is another alert.
        expr: tetrarch_convergence_lag_seconds > 300 and on (job, instance, peer) tetrarch_peer_connected == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.peer }} lacks writes that {{ $labels.instance }} has had for {{ $value | humanizeDuration }}"
          description: >-
            Clients of that node read old values of eventual namespaces, and its own writes may replace newer ones.
            Look at the network between the two, and at the load of both.
          runbook: docs/guides/monitoring.md#slow-and-lagging-nodes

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
          summary: "The newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: >-
            At least one backup was not made. Look at the job that runs `backup create` or `backup archive`, or with
            a schedule at the log of the node that leads group 0; also look whether the place can be written to.
          runbook: docs/guides/backups.md#the-last-backup

      - alert: TetrarchBackupMissing
        expr: max by (job) (tetrarch_backup_last_success_timestamp_seconds) == 0
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has no backup"
          description: >-
            The cluster knows of no complete backup of itself. Run `tetrarch backup create PLACE`. If backups are
            scheduled, the log of the node that leads group 0 says why none was made.
          runbook: docs/guides/backups.md#the-last-backup

      - alert: TetrarchBackupNotShared
        expr: max by (job) (tetrarch_backup_not_found) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} does not find the newest backup"
          description: >-
            The backup exists only on the local disk of one machine, or was removed. Mount one network file system
            at all nodes, or use an object store.
          runbook: docs/guides/backups.md#scheduled-backups

      - alert: TetrarchCertificateExpires
        expr: tetrarch_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} is valid for {{ $value | humanizeDuration }} more"
          description: >-
            Afterwards neither clients nor other nodes accept connections to this node. Put a new certificate into its
            file: the node reads it without a restart.
          runbook: docs/guides/tls.md#new-certificates

      - alert: TetrarchTokenExpires
        expr: max by (job) (tetrarch_tokens_expiring) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A token that is in use is about to expire"
          description: >-
            Afterwards its requests get 401. `tetrarch cluster health` names it: give the application a new one.
          runbook: docs/guides/access.md#tokens-and-certificates

      - alert: TetrarchAuditRecordsLost
        expr: increase(tetrarch_audit_records_lost_total{kind="admin"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The audit log of {{ $labels.instance }} lacks administrative records"
          description: >-
            Its disk is full, has failed, or is too slow. The node's log names the error.
          runbook: docs/guides/access.md#audit-log
