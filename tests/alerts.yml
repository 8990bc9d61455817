# Evaluates the alert rules on sample series, one value per minute: `promtool test rules tests/alerts.yml`.
rule_files: [../config/alerts.yml]
tests:
  - name: repaired damage alerts for an hour, also if it was found before the first scrape
    interval: 1m
    input_series:
      - {series: 'ottla_log_damaged_ranges_total{instance="intact"}', values: 0+0x90}
      - {series: 'ottla_log_damaged_ranges_total{instance="a"}', values: 0+0x5 1+0x85}
      - {series: 'ottla_log_rebuilt_files_total{instance="a"}', values: 0+0x5 3+0x85}
      - {series: 'ottla_log_rebuilt_files_total{instance="b"}', values: 1+0x90}
      - {series: 'ottla_metadata_store_repairs_total{instance="c",cause="missing"}', values: 1+0x70 2+0x20}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing", instance!=""})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OttlaDamageFound",instance="a"}', value: 1}
          - {labels: '{alertname="OttlaDamageFound",instance="b"}', value: 1}
          - {labels: '{alertname="OttlaDamageFound",instance="c"}', value: 1}
      - expr: *firing
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="OttlaDamageFound",instance="c"}', value: 1}
  - name: a dependency on one zone alerts if it lasts, also across a controller failover
    interval: 1m
    input_series:
      - {series: 'ottla_zone_quorum_at_risk{instance="old",rack="a"}', values: 1+0x9 stale}
      - {series: 'ottla_zone_quorum_at_risk{instance="new",rack="a"}', values: _x10 1+0x10}
      - {series: 'ottla_zone_quorum_at_risk{instance="new",rack="safe"}', values: 0+0x20}
      - {series: 'ottla_zone_partitions_at_risk{instance="new",rack="b"}', values: 12+0x20}
      - {series: 'ottla_zone_partitions_at_risk{instance="new",rack="brief"}', values: 0+0x10 12+0x10}
    promql_expr_test:
      - expr: count by (alertname, rack) (ALERTS{alertstate="firing", rack!=""})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OttlaZoneLossStopsQuorum",rack="a"}', value: 1}
          - {labels: '{alertname="OttlaZoneLossStopsWrites",rack="b"}', value: 1}
  - name: a slow replica alerts once for all its leaders, and only if it lasts
    interval: 1m
    input_series:
      - {series: 'ottla_slow_follower_partitions{instance="a",follower="3",resource="network"}', values: 4+0x5}
      - {series: 'ottla_slow_follower_partitions{instance="b",follower="3",resource="network"}', values: 5+0x5}
      - {series: 'ottla_slow_follower_partitions{instance="a",follower="2",resource="disk_or_cpu"}', values: _x2 1 stale}
    alert_rule_test:
      - alertname: OttlaSlowReplica
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, follower: "3", resource: network}
            exp_annotations:
              summary: node 3 falls behind in 9 partitions because of its network
              action: Run ottla doctor --only nodes,disks, which names the disk or the link.
              runbook: docs/runbooks/replication.md#ottlaslowreplica
  - name: uploads alert only beyond the normal wait of their kind
    interval: 1m
    input_series:
      - {series: 'ottla_remote_upload_lag_seconds{instance="quiet",kind="tiered"}', values: 600+0x40}
      - {series: 'ottla_remote_upload_lag_seconds{instance="quiet",kind="copy"}', values: 48+0x40}
      - {series: 'ottla_remote_upload_lag_seconds{instance="records",kind="tiered"}', values: 0+60x40}
      - {series: 'ottla_remote_upload_lag_seconds{instance="offsets",kind="copy"}', values: 600+0x40}
      # The clock starts at 0, so -86400 is a day before the test.
      - {series: 'ottla_remote_recovery_point_timestamp_seconds{instance="quiet",kind="tiered"}', values: 0+0x40}
      - {series: 'ottla_remote_recovery_point_timestamp_seconds{instance="held",kind="tiered"}', values: -86400+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="OttlaUploadLag",instance="records"}', value: 1}
          - {labels: '{alertname="OttlaUploadLag",instance="offsets"}', value: 1}
          - {labels: '{alertname="OttlaRecoveryPointOld",instance="held"}', value: 1}
  - name: the archiver alerts only if its problems or errors last
    interval: 1m
    input_series:
      - {series: 'ottla_remote_problem_partitions{instance="failover",problem="fenced"}', values: 0+0x17 1+0x2}
      - {series: 'ottla_remote_problem_partitions{instance="lost",problem="missing"}', values: 1+0x20}
      - {series: 'ottla_remote_archive_errors_total{instance="once",operation="upload"}', values: 0+0x17 3+0x2}
      - {series: 'ottla_remote_archive_errors_total{instance="denied",operation="delete"}', values: 0+2x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OttlaArchiveProblem",instance="lost"}', value: 1}
          - {labels: '{alertname="OttlaArchiveErrors",instance="denied"}', value: 1}
  - name: a rejected or fenced store alerts sooner than an outage
    interval: 1m
    input_series:
      - {series: 'ottla_remote_store_state{instance="healthy",state="ready"}', values: 1+0x10}
      - {series: 'ottla_remote_store_state{instance="healthy",state="rejected"}', values: 0+0x10}
      - {series: 'ottla_remote_store_state{instance="denied",state="rejected"}', values: 0+0x7 1+0x2}
      - {series: 'ottla_remote_store_state{instance="replaced",state="fenced"}', values: 0+0x7 1+0x2}
      - {series: 'ottla_remote_store_state{instance="brief",state="unavailable"}', values: 0+0x7 1+0x2}
      - {series: 'ottla_remote_store_state{instance="outage",state="unavailable"}', values: 1+0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OttlaObjectStoreRejected",instance="denied"}', value: 1}
          - {labels: '{alertname="OttlaObjectStoreRejected",instance="replaced"}', value: 1}
          - {labels: '{alertname="OttlaObjectStoreUnavailable",instance="outage"}', value: 1}
  - name: the time left is urgent only while the store fails, and an outage is no failure of single requests
    interval: 1m
    input_series:
      - {series: 'ottla_remote_store_state{instance="roomy",state="ready"}', values: 1+0x20}
      - {series: 'ottla_remote_outage_margin_seconds{instance="roomy",directory="/d"}', values: 3600+0x20}
      - {series: 'ottla_remote_store_state{instance="burst",state="ready"}', values: 1+0x20}
      - {series: 'ottla_remote_outage_margin_seconds{instance="burst",directory="/d"}', values: 9000+0x10 600+0x9}
      - {series: 'ottla_remote_store_state{instance="tight",state="ready"}', values: 1+0x20}
      - {series: 'ottla_remote_outage_margin_seconds{instance="tight",directory="/d"}', values: 600+0x20}
      - {series: 'ottla_remote_store_state{instance="outage",state="ready"}', values: 0+0x20}
      - {series: 'ottla_remote_outage_margin_seconds{instance="outage",directory="/d"}', values: 1500-60x20}
      - {series: 'ottla_remote_store_lasting_failures{instance="outage",operation="get",code="SlowDown"}', values: 1+0x20}
      - {series: 'ottla_remote_store_state{instance="immutable",state="ready"}', values: 1+0x20}
      - {series: 'ottla_remote_outage_margin_seconds{instance="immutable",directory="/d"}', values: 9000-60x20}
      - {series: 'ottla_remote_store_lasting_failures{instance="immutable",operation="put",code="BlobImmutableDueToPolicy"}', values: 3+0x20}
      - {series: 'ottla_remote_store_state{instance="slow",state="ready"}', values: 0+0x20}
      - {series: 'ottla_remote_outage_margin_seconds{instance="slow",directory="/d"}', values: 90000-60x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OttlaOutageMarginLow",instance="tight"}', value: 1}
          - {labels: '{alertname="OttlaDiskFillsWithoutStore",instance="outage"}', value: 1}
          - {labels: '{alertname="OttlaDiskFillsWithoutStore",instance="immutable"}', value: 1}
          - {labels: '{alertname="OttlaStoreRequestsFail",instance="immutable"}', value: 1}
  - name: remote reads alert only if they keep failing
    interval: 1m
    input_series:
      - {series: 'ottla_remote_read_failures_total{instance="once",reason="damaged"}', values: 0+0x15 1+0x5}
      - {series: 'ottla_remote_read_failures_total{instance="stuck",reason="missing"}', values: 0+100x20}
      - {series: 'ottla_remote_read_failures_total{instance="outage",reason="unavailable"}', values: 0+100x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="OttlaRemoteRecordsUnreadable",instance="stuck"}', value: 1}
          - {labels: '{alertname="OttlaRemoteReadsFail",instance="outage"}', value: 1}
  - name: only damage that lasts needs an operator
    interval: 1m
    input_series:
      - {series: 'ottla_damaged_replicas{instance="repaired"}', values: 1+0x10 0+0x30}
      - {series: 'ottla_unrepairable_replicas{instance="repaired"}', values: 0+0x40}
      - {series: 'ottla_lost_tail_replicas{instance="repaired"}', values: 0+0x40}
      - {series: 'ottla_damaged_replicas{instance="slow"}', values: 0+0x40}
      - {series: 'ottla_unrepairable_replicas{instance="slow"}', values: 0+0x40}
      - {series: 'ottla_lost_tail_replicas{instance="slow"}', values: 1+0x40}
      - {series: 'ottla_damaged_replicas{instance="no-copy"}', values: 1+0x40}
      - {series: 'ottla_unrepairable_replicas{instance="no-copy"}', values: 1+0x40}
      - {series: 'ottla_lost_tail_replicas{instance="no-copy"}', values: 0+0x40}
      - {series: 'ottla_conflicting_replicas{instance="conflict"}', values: 1+0x40}
      - {series: 'ottla_metadata_store_damaged{instance="store"}', values: 1+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="OttlaRepairIsSlow",instance="slow"}', value: 1}
          - {labels: '{alertname="OttlaNoIntactCopy",instance="no-copy"}', value: 1}
          - {labels: '{alertname="OttlaReplicaConflict",instance="conflict"}', value: 1}
          - {labels: '{alertname="OttlaMetadataStoreDamaged",instance="store"}', value: 1}
  - name: a backup or a restore alerts only if it is stuck
    interval: 1m
    input_series:
      - {series: 'ottla_remote_backup_lag_seconds{instance="late"}', values: 0+60x20}
      - {series: 'ottla_remote_backup_lag_seconds{instance="busy"}', values: 25+0x20}
      - {series: 'ottla_restore_failures_total{instance="stuck"}', values: 0+12x20}
      - {series: 'ottla_restore_pending_partitions{instance="stuck"}', values: 1+0x20}
      - {series: 'ottla_restore_failures_total{instance="slow"}', values: 0 1+0x19}
      - {series: 'ottla_restore_pending_partitions{instance="slow"}', values: 9+0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OttlaMetadataBackupIsLate",instance="late"}', value: 1}
          - {labels: '{alertname="OttlaRestoreFails",instance="stuck"}', value: 1}
  - name: a disk alerts when it is nearly full, or will be soon
    interval: 1m
    input_series:
      - {series: 'ottla_directory_free_bytes{instance="low",directory="/d",role="metadata"}', values: 900+0x60}
      - {series: 'ottla_directory_total_bytes{instance="low",directory="/d",role="metadata"}', values: 10000+0x60}
      - {series: 'ottla_directory_free_bytes{instance="filling",directory="/d",role="log"}', values: 4000-20x60}
      - {series: 'ottla_directory_total_bytes{instance="filling",directory="/d",role="log"}', values: 10000+0x60}
      - {series: 'ottla_directory_free_bytes{instance="new",directory="/d",role="log"}', values: 9900-50x60}
      - {series: 'ottla_directory_total_bytes{instance="new",directory="/d",role="log"}', values: 10000+0x60}
      - {series: 'ottla_directory_free_bytes{instance="steady",directory="/d",role="log"}', values: 2000+0x60}
      - {series: 'ottla_directory_total_bytes{instance="steady",directory="/d",role="log"}', values: 10000+0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="OttlaDiskSpaceLow",instance="low"}', value: 1}
          - {labels: '{alertname="OttlaDiskFillsUp",instance="filling"}', value: 1}
  - name: only a large lag that keeps growing alerts, summed over partitions
    interval: 1m
    input_series:
      - {series: 'ottla_group_lag_records{instance="a",group="stuck",topic="t",partition="0"}', values: 6000+10x60}
      - {series: 'ottla_group_lag_records{instance="a",group="stuck",topic="t",partition="1"}', values: 6000+0x60}
      - {series: 'ottla_group_lag_records{instance="a",group="catching-up",topic="t",partition="0"}', values: 900000-1000x60}
      - {series: 'ottla_group_lag_records{instance="a",group="steady",topic="t",partition="0"}', values: 50000+0x60}
      - {series: 'ottla_group_lag_records{instance="a",group="burst",topic="t",partition="0"}', values: 0+0x20 90000-9000x10 0+0x28}
      - {series: 'ottla_group_lag_records{instance="a",group="small",topic="t",partition="0"}', values: 0+10x60}
      - {series: 'ottla_group_lag_partitions_left_out{instance="a"}', values: 0+0x40 2+0x20}
      - {series: 'ottla_group_lag_shards_left_out{instance="a"}', values: 0+0x60}
      - {series: 'ottla_group_lag_partitions_left_out{instance="failover"}', values: 0+0x60}
      - {series: 'ottla_group_lag_shards_left_out{instance="failover"}', values: 0+0x58 5+0x2}
    promql_expr_test:
      - expr: count by (alertname, instance, group) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="OttlaGroupFallsBehind",group="stuck"}', value: 1}
          - {labels: '{alertname="OttlaGroupLagIncomplete",instance="a"}', value: 1}
  - name: pending dead letters alert only while none are written
    interval: 1m
    input_series:
      - {series: 'ottla_share_pending_dead_letters{instance="a",group="stuck",topic="t",partition="0"}', values: 3+0x15}
      - {series: 'ottla_share_dead_letter_records_total{instance="a",group="stuck",topic="t",partition="0"}', values: 7+0x15}
      - {series: 'ottla_share_pending_dead_letters{instance="a",group="busy",topic="t",partition="0"}', values: 3+0x15}
      - {series: 'ottla_share_dead_letter_records_total{instance="a",group="busy",topic="t",partition="0"}', values: 0+100x15}
      - {series: 'ottla_share_pending_dead_letters{instance="a",group="brief",topic="t",partition="0"}', values: 0+0x13 3+0x1}
      - {series: 'ottla_share_dead_letter_records_total{instance="a",group="brief",topic="t",partition="0"}', values: 0+0x15}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="OttlaDeadLettersPending",group="stuck"}', value: 1}
  - name: a skipped dead letter alerts, unless it ends a cycle
    interval: 1m
    input_series:
      - {series: 'ottla_share_dead_letters_skipped_total{instance="a",reason="rejected"}', values: 0+0x5 1+0x9}
      - {series: 'ottla_share_dead_letters_skipped_total{instance="a",reason="overflow"}', values: 0+0x5 1+0x9}
      - {series: 'ottla_share_dead_letters_skipped_total{instance="a",reason="cycle"}', values: 0+1x15}
    promql_expr_test:
      - expr: count by (alertname, reason) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="OttlaDeadLettersSkipped",reason="rejected"}', value: 1}
          - {labels: '{alertname="OttlaDeadLettersSkipped",reason="overflow"}', value: 1}
  - name: timeouts of the share coordinator alert if they last, but not those of a failover
    interval: 1m
    input_series:
      - {series: 'ottla_share_state_timeouts_total{instance="stuck"}', values: 0+12x20}
      - {series: 'ottla_share_state_timeouts_total{instance="failover"}', values: 0+0x16 40+0x3}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OttlaShareStateUnavailable",instance="stuck"}', value: 1}
  - name: errors alert if they last, but not those of a failover or a rebalance
    interval: 1m
    input_series:
      - {series: 'ottla_requests_total{instance="a",api="Produce"}', values: 0+1000x30}
      - {series: 'ottla_request_errors_total{instance="a",api="Produce",error="KAFKA_STORAGE_ERROR"}', values: 1+1x30}
      - {series: 'ottla_request_errors_total{instance="a",api="Produce",error="REQUEST_TIMED_OUT"}', values: 0+0x24 900+0x6}
      - {series: 'ottla_requests_total{instance="a",api="Fetch"}', values: 0+1000x30}
      - {series: 'ottla_request_errors_total{instance="a",api="Fetch",error="TOPIC_AUTHORIZATION_FAILED"}', values: 1+100x30}
      - {series: 'ottla_requests_total{instance="a",api="JoinGroup"}', values: 0+10x30}
      - {series: 'ottla_request_errors_total{instance="a",api="JoinGroup",error="MEMBER_ID_REQUIRED"}', values: 1+5x30}
    promql_expr_test:
      - expr: count by (alertname, api, error) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="OttlaServerErrors",api="Produce",error="KAFKA_STORAGE_ERROR"}', value: 1}
          - {labels: '{alertname="OttlaHighErrorRate",api="Fetch"}', value: 1}
  - name: a disk alerts near its reserve, at its reserve and without inodes
    interval: 1m
    input_series:
      - {series: 'ottla_directory_free_bytes{instance="near",directory="/d",role="log"}', values: 2000+0x10}
      - {series: 'ottla_directory_total_bytes{instance="near",directory="/d",role="log"}', values: 10000+0x10}
      - {series: 'ottla_log_directory_reserve_bytes{instance="near",directory="/d"}', values: 1250+0x10}
      - {series: 'ottla_log_directory_writes_blocked{instance="near",directory="/d"}', values: 0+0x10}
      - {series: 'ottla_directory_free_inodes{instance="near",directory="/d",role="log"}', values: 50+0x10}
      - {series: 'ottla_directory_total_inodes{instance="near",directory="/d",role="log"}', values: 100+0x10}
      - {series: 'ottla_directory_free_bytes{instance="full",directory="/d",role="log"}', values: 50+0x10}
      - {series: 'ottla_directory_total_bytes{instance="full",directory="/d",role="log"}', values: 10000+0x10}
      - {series: 'ottla_log_directory_reserve_bytes{instance="full",directory="/d"}', values: 100+0x10}
      - {series: 'ottla_log_directory_writes_blocked{instance="full",directory="/d"}', values: 1+0x10}
      - {series: 'ottla_directory_free_inodes{instance="files",directory="/d",role="log"}', values: 5+0x10}
      - {series: 'ottla_directory_total_inodes{instance="files",directory="/d",role="log"}', values: 100+0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OttlaDiskSpaceLow",instance="near"}', value: 1}
          - {labels: '{alertname="OttlaDiskSpaceLow",instance="full"}', value: 1}
          - {labels: '{alertname="OttlaWritesBlocked",instance="full"}', value: 1}
          - {labels: '{alertname="OttlaInodesLow",instance="files"}', value: 1}
  - name: budgets, clocks and stalls alert, and a healthy node does not
    interval: 1m
    input_series:
      - {series: 'ottla_budget_used_bytes{instance="used",budget="groups"}', values: 70+0x20}
      - {series: 'ottla_budget_limit_bytes{instance="used",budget="groups"}', values: 100+0x20}
      - {series: 'ottla_budget_rejected_total{instance="rejects",budget="groups"}', values: 0+0x15 4+0x5}
      - {series: 'ottla_clock_trusted{instance="clock"}', values: 1+0x10 0+0x10}
      - {series: 'ottla_stalls_total{instance="was-stuck",component="data_runtime"}', values: 0+0x15 1+0x5}
      - {series: 'ottla_stalls_total{instance="stuck",component="disk_write"}', values: 1+0x20}
      - {series: 'ottla_stalled{instance="stuck",component="disk_write"}', values: 1+0x20}
      - {series: 'ottla_budget_used_bytes{instance="healthy",budget="groups"}', values: 50+0x20}
      - {series: 'ottla_budget_limit_bytes{instance="healthy",budget="groups"}', values: 100+0x20}
      - {series: 'ottla_budget_rejected_total{instance="healthy",budget="groups"}', values: 4+0x20}
      - {series: 'ottla_clock_trusted{instance="healthy"}', values: 1+0x19 0}
      - {series: 'ottla_stalls_total{instance="healthy",component="disk_write"}', values: 1+0x20}
      - {series: 'ottla_stalled{instance="healthy",component="disk_write"}', values: 0+0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OttlaBudgetNearlyUsed",instance="used"}', value: 1}
          - {labels: '{alertname="OttlaBudgetRejects",instance="rejects"}', value: 1}
          - {labels: '{alertname="OttlaClockDistrusted",instance="clock"}', value: 1}
          - {labels: '{alertname="OttlaNodeStalled",instance="was-stuck"}', value: 1}
          - {labels: '{alertname="OttlaNodeStalled",instance="stuck"}', value: 1}
  - name: the balancer alerts only while it starts none of its moves
    interval: 1m
    input_series:
      - {series: 'ottla_moves{state="planned"}', values: 9+0x40}
      - {series: 'ottla_moves{state="running"}', values: 2+0x20 0+0x20}
    promql_expr_test:
      - expr: &names count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: *names
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="OttlaBalancerIsBlocked"}', value: 1}
  - name: a connector's problem alerts until it is cleared
    interval: 1m
    input_series:
      - {series: 'ottla_connect_task_problems{connector="healthy",task="0"}', values: 0+0x20}
      - {series: 'ottla_connect_task_problems{connector="a",task="0"}', values: 0+0x20}
      - {series: 'ottla_connect_task_problems{connector="a",task="1"}', values: 2+0x10 0+0x10}
    promql_expr_test:
      - expr: &connectors count by (alertname, connector) (ALERTS{alertstate="firing", connector!=""})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OttlaConnectorProblem",connector="a"}', value: 1}
      - expr: *connectors
        eval_time: 15m
        exp_samples: []
  - name: a node that stays down alerts with its runbook, and a restart does not alert
    interval: 1m
    input_series:
      - {series: 'up{job="ottla",instance="stopped"}', values: 1 0+0x4}
      - {series: 'up{job="ottla",instance="restarting"}', values: 1+0x4 0}
      - {series: 'up{job="ottla-connect",instance="worker"}', values: 0+0x5}
    alert_rule_test:
      - alertname: OttlaNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: ottla, instance: stopped}
            exp_annotations:
              summary: stopped is unreachable
              action: Check the node's log. Its partitions fail over to in-sync replicas, if there are any.
              runbook: docs/runbooks/nodes.md#ottlanodedown
