# Alert rules for Prometheus. Each cluster is one job whose name begins with "thetis".
# The chart replaces that selector with the job of its release, so write it the same way in every rule.
groups:
  - name: thetis-availability
    rules:
      - alert: ThetisNotScraped
        expr: absent(up{job=~"thetis.*"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus knows no node of Thetis."
          runbook: docs/operations/alerts.md#thetisnotscraped

      - alert: ThetisNodeDown
        expr: up{job=~"thetis.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond to Prometheus."
          runbook: docs/operations/alerts.md#thetisnodedown

      - alert: ThetisNodeAway
        expr: max by (job) (thetis_cluster_nodes_away{job=~"thetis.*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} misses {{ $value }} of its nodes."
          runbook: docs/operations/alerts.md#thetisnodeaway

      - alert: ThetisClockWrong
        expr: thetis_cluster_clock_skew_seconds{job=~"thetis.*"} > 0 or thetis_cluster_clock_agreed{job=~"thetis.*"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No majority of the nodes agrees with the clock of {{ $labels.instance }}."
          runbook: docs/operations/alerts.md#thetisclockwrong

      - alert: ThetisWorkOverdue
        expr: thetis_faults{job=~"thetis.*", code=~"job_overdue|appends_waiting|reads_waiting|records_unreadable"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}."
          runbook: docs/operations/alerts.md#thetisworkoverdue

      - alert: ThetisNodeRestarting
        expr: changes(process_start_time_seconds{job=~"thetis.*"}[30m]) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes."
          runbook: docs/operations/alerts.md#thetisnoderestarting

      - alert: ThetisShardUnserved
        expr: max by (job) (thetis_cluster_shards_unserved{job=~"thetis.*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} are not served."
          runbook: docs/operations/alerts.md#thetisshardunserved

      - alert: ThetisNoQuorum
        expr: thetis_cluster_shards_without_quorum{job=~"thetis.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards on {{ $labels.instance }} reach too few replicas to acknowledge records."
          runbook: docs/operations/alerts.md#thetisnoquorum

      - alert: ThetisMetadataSilent
        expr: thetis_cluster_metadata_silence_seconds{job=~"thetis.*"} > 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has not reached the metadata for {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#thetismetadatasilent

      - alert: ThetisUnderreplicated
        expr: max by (job) (thetis_cluster_shards_underreplicated{job=~"thetis.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards of {{ $labels.job }} have too few replicas in sync."
          runbook: docs/operations/alerts.md#thetisunderreplicated

  - name: thetis-storage
    rules:
      - alert: ThetisDiskFilling
        expr: |-
          predict_linear(thetis_disk_free_bytes{job=~"thetis.*"}[1h], 6 * 3600) < 0
          and thetis_disk_free_bytes{job=~"thetis.*"} / thetis_disk_total_bytes{job=~"thetis.*"} < 0.4
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 6 hours."
          runbook: docs/operations/alerts.md#thetisdiskfilling

      - alert: ThetisDiskAlmostFull
        expr: thetis_disk_free_bytes{job=~"thetis.*"} / thetis_disk_total_bytes{job=~"thetis.*"} < 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          runbook: docs/operations/alerts.md#thetisdiskalmostfull

      - alert: ThetisSlowFlushes
        expr: histogram_quantile(0.99, rate(thetis_journal_flush_seconds_bucket{job=~"thetis.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of flushes on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#thetisslowflushes

      - alert: ThetisAppendsFailing
        expr: rate(thetis_appends_total{job=~"thetis.*", outcome=~"unknown|unavailable|throttled|corrupt|internal"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Appends on {{ $labels.instance }} end as {{ $labels.outcome }}."
          runbook: docs/operations/alerts.md#thetisappendsfailing

      - alert: ThetisReplicaDamaged
        expr: thetis_replica_damaged_files{job=~"thetis.*"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} damaged files on {{ $labels.instance }} are not repaired."
          runbook: docs/operations/alerts.md#thetisreplicadamaged

      - alert: ThetisObjectCopyBehind
        expr: |-
          thetis_materialize_lag_highest_seconds{job=~"thetis.*"} > 300
          or thetis_materialize_lag_highest_bytes{job=~"thetis.*"} > 2 * 1024 ^ 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} falls behind in copying records to the object store."
          runbook: docs/operations/alerts.md#thetisobjectcopybehind

      - alert: ThetisObjectsQuarantined
        expr: thetis_object_quarantined_total{job=~"thetis.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found objects that are damaged or missing."
          runbook: docs/operations/alerts.md#thetisobjectsquarantined

  - name: thetis-clients
    rules:
      - alert: ThetisConnectionsNearLimit
        expr: sum without (protocol) (thetis_connections{job=~"thetis.*"}) / thetis_connections_max{job=~"thetis.*"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the connections that its limit of open files allows."
          runbook: docs/operations/alerts.md#thetisconnectionsnearlimit

      - alert: ThetisConnectionsRefused
        expr: rate(thetis_connections_refused_total{job=~"thetis.*"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $labels.protocol }} connections."
          runbook: docs/operations/alerts.md#thetisconnectionsrefused

      - alert: ThetisMemoryRefusals
        expr: rate(thetis_kept_memory_refusals_total{job=~"thetis.*"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no memory for more {{ $labels.purpose }}."
          runbook: docs/operations/alerts.md#thetismemoryrefusals

      - alert: ThetisGroupLagGrowing
        expr: |-
          sum by (job, group, topic) (thetis_consumer_lag_records{job=~"thetis.*"}) > 10000
          and sum by (job, group, topic) (delta(thetis_consumer_lag_records{job=~"thetis.*"}[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanize }} records behind in {{ $labels.topic }}."
          runbook: docs/operations/alerts.md#thetisgrouplaggrowing

      - alert: ThetisBacklogGrowing
        expr: |-
          sum by (job, subscription, topic) (thetis_subscription_backlog_records{job=~"thetis.*"}) > 10000
          and sum by (job, subscription, topic) (delta(thetis_subscription_backlog_records{job=~"thetis.*"}[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} is {{ $value | humanize }} records behind in {{ $labels.topic }}."
          runbook: docs/operations/alerts.md#thetisbackloggrowing

      - alert: ThetisReaderLostRecords
        expr: sum by (job, kind) (increase(thetis_reader_lost_records_total{job=~"thetis.*"}[30m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Records in {{ $labels.job }} were deleted before a reader of the kind {{ $labels.kind }} had read them."
          runbook: docs/operations/alerts.md#thetisreaderlostrecords

      - alert: ThetisTransactionHanging
        expr: max by (job, protocol) (thetis_transaction_oldest_age_seconds{job=~"thetis.*"}) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.protocol }} transaction in {{ $labels.job }} has been open for {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#thetistransactionhanging

      - alert: ThetisTableFailing
        expr: max by (job, topic) (thetis_table_faults{job=~"thetis.*"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The table of {{ $labels.topic }} has a fault."
          runbook: docs/operations/alerts.md#thetistablefailing

      - alert: ThetisTableLagging
        expr: max by (job, topic) (thetis_table_lag_seconds{job=~"thetis.*"}) > 1800
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The table of {{ $labels.topic }} is {{ $value | humanizeDuration }} behind."
          runbook: docs/operations/alerts.md#thetistablelagging

      # Against the median of an hour, because the sum dips while a partition changes its leader.
      - alert: ThetisTableLostRecords
        expr: |-
          sum by (job, topic) (thetis_table_lost_records{job=~"thetis.*"})
          > quantile_over_time(0.5, sum by (job, topic) (thetis_table_lost_records{job=~"thetis.*"})[1h:15s])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Records of {{ $labels.topic }} were deleted before its table had them."
          runbook: docs/operations/alerts.md#thetistablelostrecords

      - alert: ThetisTableBadRecords
        expr: |-
          sum by (job, topic) (thetis_table_bad_records{job=~"thetis.*"})
          > quantile_over_time(0.5, sum by (job, topic) (thetis_table_bad_records{job=~"thetis.*"})[1h:15s])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The table of {{ $labels.topic }} gets records that cannot be decoded."
          runbook: docs/operations/alerts.md#thetistablebadrecords

      - alert: ThetisLinkFault
        expr: max by (job) (thetis_link_faults{job=~"thetis.*"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A link of {{ $labels.job }} has stopped a partition, or has another lasting fault."
          runbook: docs/operations/alerts.md#thetislinkfault

      - alert: ThetisLinkLagging
        expr: max by (job) (thetis_link_lag_seconds{job=~"thetis.*"}) > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A link of {{ $labels.job }} is {{ $value | humanizeDuration }} behind its source."
          runbook: docs/operations/alerts.md#thetislinklagging

      - alert: ThetisCertificateExpiring
        expr: (thetis_tls_certificate_expiry_timestamp_seconds{job=~"thetis.*"} - time()) / 86400 < 14
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanize }} days."
          runbook: docs/operations/alerts.md#thetiscertificateexpiring
