# For `promtool test rules`. In each case, the alert must fire for the job thetis-bad, and no alert for thetis-fine.
# Series have one value a minute.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: "0+0x60"}
      - {series: 'up{job="thetis-fine"}', values: "1x30"}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 30m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisNotScraped"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{job="thetis-bad"}', values: "0+0x60"}
      - {series: 'up{job="thetis-fine"}', values: "1x56 0+0x3"}
    promql_expr_test:
      - expr: &firing count by (alertname, job) (ALERTS{alertstate="firing", job!=""})
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisNodeDown", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_cluster_nodes_away{job="thetis-bad"}', values: "1x60"}
      - {series: 'thetis_cluster_nodes_away{job="thetis-fine"}', values: "0+0x56 1x3"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisNodeAway", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_cluster_clock_skew_seconds{job="thetis-bad"}', values: "30x60"}
      - {series: 'thetis_cluster_clock_agreed{job="thetis-fine"}', values: "1+0x56 0x3"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisClockWrong", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_faults{job="thetis-bad", code="job_overdue"}', values: "1x60"}
      - {series: 'thetis_faults{job="thetis-fine", code="unsafe_setting"}', values: "1x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisWorkOverdue", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="thetis-bad"}', values: "0+60x60"}
      - {series: 'process_start_time_seconds{job="thetis-fine"}', values: "0+0x50 3000x9"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisNodeRestarting", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_cluster_shards_unserved{job="thetis-bad"}', values: "1x60"}
      - {series: 'thetis_cluster_shards_unserved{job="thetis-fine"}', values: "0+0x59 1"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisShardUnserved", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_cluster_shards_without_quorum{job="thetis-bad"}', values: "1x60"}
      - {series: 'thetis_cluster_shards_without_quorum{job="thetis-fine"}', values: "0+0x59 1"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisNoQuorum", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_cluster_metadata_silence_seconds{job="thetis-bad"}', values: "0+60x60"}
      - {series: 'thetis_cluster_metadata_silence_seconds{job="thetis-fine"}', values: "3x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisMetadataSilent", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_cluster_shards_underreplicated{job="thetis-bad"}', values: "3x60"}
      - {series: 'thetis_cluster_shards_underreplicated{job="thetis-fine"}', values: "0+0x49 3x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisUnderreplicated", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_disk_free_bytes{job="thetis-bad"}', values: "4000-20x60"}
      - {series: 'thetis_disk_total_bytes{job="thetis-bad"}', values: "10000x60"}
      - {series: 'thetis_disk_free_bytes{job="thetis-fine"}', values: "4000-1x60"}
      - {series: 'thetis_disk_total_bytes{job="thetis-fine"}', values: "10000x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisDiskFilling", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_disk_free_bytes{job="thetis-bad"}', values: "4x60"}
      - {series: 'thetis_disk_total_bytes{job="thetis-bad"}', values: "100x60"}
      - {series: 'thetis_disk_free_bytes{job="thetis-fine"}', values: "6x60"}
      - {series: 'thetis_disk_total_bytes{job="thetis-fine"}', values: "100x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisDiskAlmostFull", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_journal_flush_seconds_bucket{job="thetis-bad", le="0.4096"}', values: "0+900x60"}
      - {series: 'thetis_journal_flush_seconds_bucket{job="thetis-bad", le="0.8192"}', values: "0+1000x60"}
      - {series: 'thetis_journal_flush_seconds_bucket{job="thetis-bad", le="+Inf"}', values: "0+1000x60"}
      - {series: 'thetis_journal_flush_seconds_bucket{job="thetis-fine", le="0.4096"}', values: "0+995x60"}
      - {series: 'thetis_journal_flush_seconds_bucket{job="thetis-fine", le="0.8192"}', values: "0+1000x60"}
      - {series: 'thetis_journal_flush_seconds_bucket{job="thetis-fine", le="+Inf"}', values: "0+1000x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisSlowFlushes", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_appends_total{job="thetis-bad", outcome="unavailable"}', values: "0+5x60"}
      - {series: 'thetis_appends_total{job="thetis-fine", outcome="unavailable"}', values: "0+0x57 9x2"}
      - {series: 'thetis_appends_total{job="thetis-fine", outcome="conflict"}', values: "0+5x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisAppendsFailing", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_replica_damaged_files{job="thetis-bad"}', values: "1x60"}
      - {series: 'thetis_replica_damaged_files{job="thetis-fine"}', values: "0+0x55 1x4"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisReplicaDamaged", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_materialize_lag_highest_seconds{job="thetis-bad"}', values: "60x60"}
      - {series: 'thetis_materialize_lag_highest_bytes{job="thetis-bad"}', values: "3e9x60"}
      - {series: 'thetis_materialize_lag_highest_seconds{job="thetis-fine"}', values: "60x60"}
      - {series: 'thetis_materialize_lag_highest_bytes{job="thetis-fine"}', values: "1e9x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisObjectCopyBehind", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_object_quarantined_total{job="thetis-bad"}', values: "0+0x30 1x29"}
      - {series: 'thetis_object_quarantined_total{job="thetis-fine"}', values: "0+0x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisObjectsQuarantined", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_connections{job="thetis-bad", protocol="kafka"}', values: "50x60"}
      - {series: 'thetis_connections{job="thetis-bad", protocol="pulsar"}', values: "35x60"}
      - {series: 'thetis_connections_max{job="thetis-bad"}', values: "100x60"}
      - {series: 'thetis_connections{job="thetis-fine", protocol="kafka"}', values: "50x60"}
      - {series: 'thetis_connections{job="thetis-fine", protocol="pulsar"}', values: "25x60"}
      - {series: 'thetis_connections_max{job="thetis-fine"}', values: "100x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisConnectionsNearLimit", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_connections_refused_total{job="thetis-bad"}', values: "0+1x60"}
      - {series: 'thetis_connections_refused_total{job="thetis-fine"}', values: "7x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisConnectionsRefused", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_kept_memory_refusals_total{job="thetis-bad"}', values: "0+1x60"}
      - {series: 'thetis_kept_memory_refusals_total{job="thetis-fine"}', values: "7x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisMemoryRefusals", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_consumer_lag_records{job="thetis-bad", partition="0"}', values: "6000+10x60"}
      - {series: 'thetis_consumer_lag_records{job="thetis-bad", partition="1"}', values: "6000x60"}
      - {series: 'thetis_consumer_lag_records{job="thetis-fine", partition="0"}', values: "90000-100x60"}
      - {series: 'thetis_consumer_lag_records{job="thetis-fine", partition="1"}', values: "0+10x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisGroupLagGrowing", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_subscription_backlog_records{job="thetis-bad", instance="a"}', values: "6000+10x60"}
      - {series: 'thetis_subscription_backlog_records{job="thetis-bad", instance="b"}', values: "6000x60"}
      - {series: 'thetis_subscription_backlog_records{job="thetis-fine", instance="a"}', values: "90000-100x60"}
      - {series: 'thetis_subscription_backlog_records{job="thetis-fine", instance="b"}', values: "0+10x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisBacklogGrowing", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_transaction_oldest_age_seconds{job="thetis-bad"}', values: "0+60x60"}
      - {series: 'thetis_transaction_oldest_age_seconds{job="thetis-fine"}', values: "0+0x45 60+60x14"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisTransactionHanging", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_tls_certificate_expiry_timestamp_seconds{job="thetis-bad"}', values: "1200000x60"}
      - {series: 'thetis_tls_certificate_expiry_timestamp_seconds{job="thetis-fine"}', values: "1300000x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisCertificateExpiring", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_table_faults{job="thetis-bad"}', values: "1x60"}
      - {series: 'thetis_table_faults{job="thetis-fine"}', values: "0+0x55 1x4"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisTableFailing", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_table_lag_seconds{job="thetis-bad"}', values: "0+60x60"}
      - {series: 'thetis_table_lag_seconds{job="thetis-fine"}', values: "60x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisTableLagging", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_reader_lost_records_total{job="thetis-bad"}', values: "0+0x45 7x14"}
      - {series: 'thetis_reader_lost_records_total{job="thetis-fine"}', values: "7x45 0x14"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisReaderLostRecords", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_table_lost_records{job="thetis-bad"}', values: "0+0x45 7x14"}
      - {series: 'thetis_table_lost_records{job="thetis-fine"}', values: "7x45 0 7x13"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisTableLostRecords", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_table_bad_records{job="thetis-bad"}', values: "0+1x60"}
      - {series: 'thetis_table_bad_records{job="thetis-fine"}', values: "7x45 0 7x13"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisTableBadRecords", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_link_faults{job="thetis-bad"}', values: "1x60"}
      - {series: 'thetis_link_faults{job="thetis-fine"}', values: "0+0x59 1"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisLinkFault", job="thetis-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'thetis_link_lag_seconds{job="thetis-bad"}', values: "0+60x60"}
      - {series: 'thetis_link_lag_seconds{job="thetis-fine"}', values: "2x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="ThetisLinkLagging", job="thetis-bad"}', value: 1}]
