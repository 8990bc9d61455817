# Prometheus alert rules for an Ottla cluster. Scrape every node at its HTTP endpoint
# (`ottla.http.listener`, path /metrics), and every Connect worker at its REST listener.
# A test checks that every metric named here exists, and that every alert has a runbook.
groups:
  - name: ottla
    rules:
      - alert: OttlaNodeDown
        expr: up{job="ottla"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          action: "Check the node's log. Its partitions fail over to in-sync replicas, if there are any."
          runbook: docs/runbooks/nodes.md#ottlanodedown
      - alert: OttlaNoController
        expr: sum(ottla_raft_is_leader) != 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes report being the metadata quorum leader"
          action: "Run ottla quorum describe. A majority of the voters must be up and connected."
          runbook: docs/runbooks/nodes.md#ottlanocontroller
      - alert: OttlaLeaderless
        expr: max(ottla_leaderless_partitions) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are leaderless"
          action: "Run ottla topic damage to list them and the nodes that they wait for, then start those nodes with their disks."
          runbook: docs/runbooks/replication.md#ottlaleaderless
      - alert: OttlaUnderMinIsr
        expr: sum(ottla_under_min_isr_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are below min.insync.replicas and reject acks=all writes"
          action: "Run ottla topic describe --under-min-isr-partitions, then restore the nodes with out-of-sync replicas."
          runbook: docs/runbooks/replication.md#ottlaunderminisr
      - alert: OttlaZoneLossStopsQuorum
        expr: max by (rack) (ottla_zone_quorum_at_risk) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the loss of {{ with $labels.rack }}rack {{ . }}{{ else }}the nodes without a rack{{ end }} would cost the metadata quorum its majority"
          action: "Run ottla doctor --only zones. Use three racks, and set ottla.quorum.voters.target."
          runbook: docs/runbooks/nodes.md#ottlazonelossstopsquorum
      - alert: OttlaZoneLossStopsWrites
        expr: max by (rack) (ottla_zone_partitions_at_risk) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the loss of {{ with $labels.rack }}rack {{ . }}{{ else }}the nodes without a rack{{ end }} would stop acks=all writes to {{ $value }} partitions"
          action: "Run ottla doctor --only zones to list the topics, then give them replicas in three racks."
          runbook: docs/runbooks/nodes.md#ottlazonelossstopswrites
      - alert: OttlaUploadLag
        expr: ottla_remote_upload_lag_seconds{kind="tiered"} > 1800 or ottla_remote_upload_lag_seconds{kind="copy"} > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has records that have waited {{ $value | humanizeDuration }} for their upload"
          action: "They cannot be evicted or restored. Check the node's log, the object store and remote.log.manager.copy.max.bytes.per.second. Raise these thresholds if you raise the upload intervals."
          runbook: docs/runbooks/object-store.md#ottlauploadlag
      - alert: OttlaRecoveryPointOld
        expr: time() - ottla_remote_recovery_point_timestamp_seconds > 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a restore would lose the last {{ $value | humanizeDuration }} of a partition that {{ $labels.instance }} leads"
          action: "Check the upload lag, and the topics that set remote.copy.lag.ms, remote.copy.lag.bytes or remote.log.copy.disable."
          runbook: docs/runbooks/object-store.md#ottlarecoverypointold
      - alert: OttlaArchiveProblem
        expr: ottla_remote_problem_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} have a problem in the object store: {{ $labels.problem }}"
          action: "The node's log names each partition and the next step."
          runbook: docs/runbooks/object-store.md#ottlaarchiveproblem
      - alert: OttlaArchiveErrors
        expr: sum by (instance, operation) (increase(ottla_remote_archive_errors_total[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing to {{ $labels.operation }} in tiered storage"
          action: "The node's log has the cause. Check the object store and the permissions of its credentials."
          runbook: docs/runbooks/object-store.md#ottlaarchiveerrors
      - alert: OttlaOfflineReplicas
        expr: ottla_offline_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} replicas in a failed log directory"
          action: "The node's log gives the directory and the cause. Repair the disk and restart the node. Before you replace it, check with ottla topic damage that no partition needs it."
          runbook: docs/runbooks/disks.md#ottlaofflinereplicas
      - alert: OttlaNoIntactCopy
        expr: ottla_unrepairable_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} replicas with damaged records that no reachable replica has"
          action: "Run ottla topic damage, and start every node that has a replica. Leave the files in place."
          runbook: docs/runbooks/disks.md#ottlanointactcopy
      - alert: OttlaRemoteRecordsUnreadable
        expr: sum by (instance) (rate(ottla_remote_read_failures_total{reason=~"damaged|missing|gap"}[3m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "consumers of {{ $labels.instance }} are stuck at records that are damaged or missing in the object store"
          action: "The node's log gives the partition and the object. Restore the object from a version or a backup, or give its records up with DeleteRecords."
          runbook: docs/runbooks/object-store.md#ottlaremoterecordsunreadable
      - alert: OttlaRemoteReadsFail
        expr: sum by (instance) (rate(ottla_remote_read_failures_total{reason=~"unavailable|diverged"}[3m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read evicted records from the object store"
          action: "The node's log gives the cause. Check the store, the credentials, and the uploads of the partition's leader."
          runbook: docs/runbooks/object-store.md#ottlaremotereadsfail
      - alert: OttlaReplicaConflict
        expr: ottla_conflicting_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} followers on {{ $labels.instance }} have committed records that their leader lacks"
          action: "Run ottla topic damage. Keep this node's files, which may be the only copy of those records."
          runbook: docs/runbooks/replication.md#ottlareplicaconflict
      - alert: OttlaMetadataStoreDamaged
        expr: ottla_metadata_store_damaged > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "the metadata store of {{ $labels.instance }} is damaged or outdated, and is not repaired yet"
          action: "Do not stop this node. Start the other voters; the node's log and its /readyz give the next step."
          runbook: docs/runbooks/nodes.md#ottlametadatastoredamaged
      - alert: OttlaRepairIsSlow
        expr: ottla_damaged_replicas - ottla_unrepairable_replicas + ottla_lost_tail_replicas > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are still being repaired"
          action: "Run ottla topic damage, and check the node's log and free space. Keep the other replicas running."
          runbook: docs/runbooks/disks.md#ottlarepairisslow
      # increase() would miss damage that a node finds at startup, before its first scrape.
      - alert: OttlaDamageFound
        expr: >
          ottla_log_damaged_ranges_total > 0 unless ottla_log_damaged_ranges_total == ottla_log_damaged_ranges_total offset 1h
          or ottla_log_rebuilt_files_total > 0 unless ottla_log_rebuilt_files_total == ottla_log_rebuilt_files_total offset 1h
          or ottla_metadata_store_repairs_total > 0 unless ottla_metadata_store_repairs_total == ottla_metadata_store_repairs_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found damaged or missing files within the last hour"
          action: "The node repairs them automatically, and its log names them. Check the disk, which may be failing."
          runbook: docs/runbooks/disks.md#ottladamagefound
      - alert: OttlaUncleanLeader
        expr: increase(ottla_unclean_leaderships_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} became a partition leader through an unclean election"
          action: "Acknowledged records may be lost. The node's log gives the partition; see unclean.leader.election.enable."
          runbook: docs/runbooks/replication.md#ottlauncleanleader
      - alert: OttlaUnderReplicated
        expr: sum(ottla_under_replicated_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          action: "Run ottla topic describe --under-replicated-partitions and check ottla_replica_lag_seconds by follower."
          runbook: docs/runbooks/replication.md#ottlaunderreplicated
      - alert: OttlaReplicaLags
        expr: max by (follower) (ottla_replica_lag_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.follower }} is {{ $value }} s behind a leader"
          action: "Check its disks, its load and ottla_cluster_lost_packets_total."
          runbook: docs/runbooks/replication.md#ottlareplicalags
      - alert: OttlaSlowReplica
        expr: sum by (follower, resource) (ottla_slow_follower_partitions) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.follower }} falls behind in {{ $value }} partitions because of its {{ $labels.resource }}"
          action: "Run ottla doctor --only nodes,disks, which names the disk or the link."
          runbook: docs/runbooks/replication.md#ottlaslowreplica
      - alert: OttlaHangingTransaction
        expr: ottla_partitions_with_late_transactions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} leads {{ $value }} partitions with a hanging transaction"
          action: "It blocks read_committed consumers and compaction. Find it with ottla txn list --hanging, then end it with ottla txn abort."
          runbook: docs/runbooks/clients.md#ottlahangingtransaction
      - alert: OttlaMovesWait
        expr: max(ottla_moves{state="waiting"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} reassignments are waiting for an offline node or log directory"
          action: "Run ottla topic reassign --verify to find the node. Start it, or cancel the reassignments with --cancel."
          runbook: docs/runbooks/replication.md#ottlamoveswait
      - alert: OttlaBalancerIsBlocked
        expr: max(ottla_moves{state="planned"}) > 0 and max(ottla_moves{state="running"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the balancer has {{ $value }} moves planned, but none is running"
          action: "Run ottla topic reassign --verify. A reassignment that waits for an offline node can keep the others from starting."
          runbook: docs/runbooks/replication.md#ottlabalancerisblocked
      - alert: OttlaFlushesFail
        expr: increase(ottla_log_flushes_failed_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "log flushes are failing on {{ $labels.instance }}"
          action: "The affected log directory is offline; see the node's log."
          runbook: docs/runbooks/disks.md#ottlaflushesfail
      - alert: OttlaSlowFlushes
        expr: >
          histogram_quantile(0.99, sum by (le, instance)
          (rate(ottla_log_flush_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 flush latency on {{ $labels.instance }} is {{ $value }} s"
          action: "The disk is slow or shared; acks=all writes wait for it."
          runbook: docs/runbooks/disks.md#ottlaslowflushes
      - alert: OttlaWritesBlocked
        expr: ottla_log_directory_writes_blocked == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.directory }} on {{ $labels.instance }} is full and rejects produces"
          action: "Delete topics, lower their retention or enlarge the volume. Writes resume automatically."
          runbook: docs/runbooks/disks.md#ottlawritesblocked
      - alert: OttlaInodesLow
        expr: ottla_directory_free_inodes / ottla_directory_total_inodes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.directory }} on {{ $labels.instance }} has few inodes left"
          action: "Each segment needs several files. Delete topics, or raise segment.bytes and segment.ms."
          runbook: docs/runbooks/disks.md#ottlainodeslow
      - alert: OttlaDiskSpaceLow
        expr: >
          max without (role) (ottla_directory_free_bytes / ottla_directory_total_bytes) < 0.1
          or max without (role) (ottla_directory_free_bytes) < 2 * ottla_log_directory_reserve_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.directory }} on {{ $labels.instance }} is nearly full"
          action: "Find the largest topics in ottla_topic_size_bytes. Lower their retention, delete topics, or add disks or nodes."
          runbook: docs/runbooks/disks.md#ottladiskspacelow
      - alert: OttlaDiskFillsUp
        expr: >
          predict_linear(ottla_directory_free_bytes[1h], 4 * 3600) < 0
          and ottla_directory_free_bytes / ottla_directory_total_bytes < 0.4
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "at the last hour's rate, {{ $labels.directory }} on {{ $labels.instance }} is full within four hours"
          action: "Find the growing topics in ottla_topic_produced_bytes_total, and check their retention."
          runbook: docs/runbooks/disks.md#ottladiskfillsup
      - alert: OttlaBudgetNearlyUsed
        expr: ottla_budget_used_bytes / ottla_budget_limit_bytes > 0.6
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory budget for {{ $labels.budget }}"
          action: "One principal is rejected from 75% on. Find the client that creates this state, or raise the budget."
          runbook: docs/runbooks/clients.md#ottlabudgetnearlyused
      - alert: OttlaBudgetRejects
        expr: increase(ottla_budget_rejected_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests that exceed its memory budget for {{ $labels.budget }}"
          action: "Fix the client that creates this state, or raise the budget."
          runbook: docs/runbooks/clients.md#ottlabudgetrejects
      - alert: OttlaClockDistrusted
        expr: ottla_clock_trusted == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} distrusts its clock and expires nothing by time"
          action: "Run ottla doctor, and check the host's time synchronization. Its disks fill meanwhile."
          runbook: docs/runbooks/nodes.md#ottlaclockdistrusted
      - alert: OttlaNodeStalled
        expr: increase(ottla_stalls_total[10m]) > 0 or ottla_stalled == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} on {{ $labels.instance }} made no progress within the last ten minutes"
          action: "A stuck node gives up its leaderships. Check its log, its disks and its CPU limit."
          runbook: docs/runbooks/nodes.md#ottlanodestalled
      - alert: OttlaLogLinesDropped
        expr: increase(ottla_logging_dropped_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped log lines of the kind {{ $labels.kind }} within the last ten minutes"
          action: "Check the log collector that reads its standard error."
          runbook: docs/runbooks/nodes.md#ottlaloglinesdropped
      - alert: OttlaGroupFallsBehind
        expr: >
          sum by (group) (ottla_group_lag_records) > 10000
          and deriv(sum by (group) (ottla_group_lag_records)[15m:1m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} is {{ $value | humanize }} records behind, and its lag keeps growing"
          action: "Run ottla group describe. Restart or add consumers, or delete the group if it is no longer used."
          runbook: docs/runbooks/clients.md#ottlagroupfallsbehind
      - alert: OttlaGroupLagIncomplete
        expr: ottla_group_lag_partitions_left_out + ottla_group_lag_shards_left_out > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} understates the lag of its groups"
          action: "A partition is leaderless, its replicas are unreachable, or a coordinator is still loading. Run ottla doctor."
          runbook: docs/runbooks/clients.md#ottlagrouplagincomplete
      - alert: OttlaDeadLettersPending
        expr: ottla_share_pending_dead_letters > 0 and rate(ottla_share_dead_letter_records_total[5m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "share group {{ $labels.group }} cannot write {{ $value }} dead letters of {{ $labels.topic }}"
          action: "Create or enable the topic in the group's errors.deadletterqueue.topic.name. The node's log has the cause."
          runbook: docs/runbooks/clients.md#ottladeadletterspending
      - alert: OttlaDeadLettersSkipped
        expr: increase(ottla_share_dead_letters_skipped_total{reason!="cycle"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} skipped records whose dead letters it could not write"
          action: "Create or enable the dead-letter topic, raise its max.message.bytes, or turn off its compaction. The node's log has the group and the cause."
          runbook: docs/runbooks/clients.md#ottladeadlettersskipped
      - alert: OttlaShareStateUnavailable
        expr: rate(ottla_share_state_timeouts_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read or store the state of share groups, so their delivery pauses"
          action: "Run ottla doctor. The partitions of __share_group_state need leaders, enough in-sync replicas and disk space."
          runbook: docs/runbooks/clients.md#ottlasharestateunavailable
      - alert: OttlaServerErrors
        expr: >
          sum by (instance, api, error) (rate(ottla_request_errors_total{error=~"UNKNOWN_SERVER_ERROR|KAFKA_STORAGE_ERROR|NOT_ENOUGH_REPLICAS|REQUEST_TIMED_OUT|COORDINATOR_NOT_AVAILABLE"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps returning {{ $labels.error }} to {{ $labels.api }} requests"
          action: "The cause is usually in the cluster. Run ottla doctor, and check the node's log."
          runbook: docs/runbooks/clients.md#ottlaservererrors
      # Other APIs return errors in normal use, such as REBALANCE_IN_PROGRESS.
      - alert: OttlaHighErrorRate
        expr: >
          sum by (api) (rate(ottla_request_errors_total{api=~"Produce|Fetch|OffsetCommit|TxnOffsetCommit|EndTxn"}[5m]))
          / sum by (api) (rate(ottla_requests_total[5m])) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.api }} returns {{ $value | humanize }} errors per request"
          action: "The label error of ottla_request_errors_total names the cause. The audit log names the clients that are denied."
          runbook: docs/runbooks/clients.md#ottlahigherrorrate
      - alert: OttlaCertificateExpires
        expr: ottla_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires within two weeks"
          action: "Run ottla cert node --renew. The node reloads the certificate without a restart."
          runbook: docs/runbooks/nodes.md#ottlacertificateexpires
      - alert: OttlaListenerCertificateExpires
        expr: ottla_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate of listener {{ $labels.listener }} on {{ $labels.instance }} expires within two weeks"
          action: "Replace the listener's key store. The node reloads it without a restart."
          runbook: docs/runbooks/nodes.md#ottlalistenercertificateexpires
      - alert: OttlaListenerCertificateRejected
        expr: increase(ottla_tls_reloads_total{result="failure"}[3m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "listener {{ $labels.listener }} on {{ $labels.instance }} cannot reload its TLS settings"
          action: "The node's log has the cause. Fix it before the node restarts, or the start may fail."
          runbook: docs/runbooks/nodes.md#ottlalistenercertificaterejected
      - alert: OttlaLinkLagsInTime
        expr: max by (link) (ottla_link_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "link {{ $labels.link }} is {{ $value }} s behind its source"
          action: "A failover would lose that much. Run ottla link describe; check the source, the network and the throttle."
          runbook: docs/runbooks/links-and-connectors.md#ottlalinklagsintime
      - alert: OttlaLinkLagsInRecords
        expr: sum by (link) (ottla_link_lag_records) > 1000000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "link {{ $labels.link }} is {{ $value | humanize }} records behind its source"
          action: "This is expected during the first copy. Otherwise run ottla link describe, and raise or remove the throttle."
          runbook: docs/runbooks/links-and-connectors.md#ottlalinklagsinrecords
      - alert: OttlaLinkPartitionsStopped
        expr: sum by (link) (ottla_link_partitions{state="stopped"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of link {{ $labels.link }} have stopped copying"
          action: "Run ottla link describe for the cause and the next step."
          runbook: docs/runbooks/links-and-connectors.md#ottlalinkpartitionsstopped
      - alert: OttlaLinkSyncFails
        expr: max by (link) (ottla_link_sync_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "link {{ $labels.link }} cannot copy some topics, configs, offsets or ACLs"
          action: "Run ottla link describe for the cause and the next step."
          runbook: docs/runbooks/links-and-connectors.md#ottlalinksyncfails
      - alert: OttlaObjectStoreRejected
        expr: ottla_remote_store_state{state=~"rejected|fenced"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not write to the object store: {{ $labels.state }}"
          action: "The node's log has the cause and the next step. Until then its disks fill, because it evicts nothing."
          runbook: docs/runbooks/object-store.md#ottlaobjectstorerejected
      - alert: OttlaObjectStoreUnavailable
        expr: ottla_remote_store_state{state="unavailable"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the object store"
          action: "Check the store and the network. Uploads and reads of evicted records resume automatically."
          runbook: docs/runbooks/object-store.md#ottlaobjectstoreunavailable
      - alert: OttlaStoreRequestsFail
        expr: ottla_remote_store_lasting_failures > 0 unless on (instance) ottla_remote_store_state{state="ready"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.operation }} requests of {{ $labels.instance }} to the object store keep failing with {{ $labels.code }}"
          action: "Run ottla doctor --only tiering for an object and the error. Check the bucket's lifecycle rules, policies and permissions."
          runbook: docs/runbooks/object-store.md#ottlastorerequestsfail
      - alert: OttlaDiskFillsWithoutStore
        expr: >
          ottla_remote_outage_margin_seconds < 4 * 3600 and on (instance) (
            ottla_remote_store_state{state="ready"} == 0
            or ottla_remote_store_lasting_failures{operation=~"put|head"} > 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "the object store fails, and without eviction {{ $labels.directory }} on {{ $labels.instance }} rejects writes in {{ $value | humanizeDuration }}"
          action: "Restore the node's access to the store. Until then, enlarge the volume or throttle the producers."
          runbook: docs/runbooks/object-store.md#ottladiskfillswithoutstore
      - alert: OttlaOutageMarginLow
        expr: ottla_remote_outage_margin_seconds < 1800 and on (instance) ottla_remote_store_state{state="ready"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "if the object store fails, {{ $labels.directory }} on {{ $labels.instance }} rejects writes after {{ $value | humanizeDuration }}"
          action: "Lower ottla.remote.evict.disk.percent or the topics' local.retention.ms, or add disks or nodes."
          runbook: docs/runbooks/object-store.md#ottlaoutagemarginlow
      - alert: OttlaMetadataBackupIsLate
        expr: ottla_remote_backup_lag_seconds > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the object store has lacked a metadata change for {{ $value | humanizeDuration }}, so a restore would undo it"
          action: "The log of {{ $labels.instance }} has the cause. Raise this threshold if ottla.remote.backup.interval.ms exceeds it."
          runbook: docs/runbooks/object-store.md#ottlametadatabackupislate
      - alert: OttlaRestoreFails
        expr: increase(ottla_restore_failures_total[5m]) > 0 and ottla_restore_pending_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot restore partitions from the object store"
          action: "The node's log has the object and the next step."
          runbook: docs/runbooks/object-store.md#ottlarestorefails
      - alert: OttlaConnectWorkerDown
        expr: up{job="ottla-connect"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the Connect worker {{ $labels.instance }} is unreachable"
          action: "Check the worker's log. Other workers take its tasks after scheduled.rebalance.max.delay.ms."
          runbook: docs/runbooks/links-and-connectors.md#ottlaconnectworkerdown
      - alert: OttlaConnectTasksFailed
        expr: ottla_connect_tasks{state="failed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} connector tasks on {{ $labels.instance }} have failed"
          action: "The connector's status has the error. Fix the cause, then restart the failed tasks; they do not restart automatically."
          runbook: docs/runbooks/links-and-connectors.md#ottlaconnecttasksfailed
      - alert: OttlaConnectorProblem
        expr: sum by (connector) (ottla_connect_task_problems) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "connector {{ $labels.connector }} runs, but may be missing or changing data"
          action: "Run 'ottla connect describe NAME'. The task's status states the problem and its fix."
          runbook: docs/runbooks/links-and-connectors.md#ottlaconnectorproblem
      - alert: OttlaConnectorErrors
        expr: sum by (connector) (increase(ottla_connect_errors_total[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "connector {{ $labels.connector }} keeps retrying or skipping records"
          action: "Check the connector's status and its dead-letter topic. A task that retries is still reported as running."
          runbook: docs/runbooks/links-and-connectors.md#ottlaconnectorerrors
