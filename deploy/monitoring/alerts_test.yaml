# Run with `promtool test rules alerts_test.yaml`. Samples are one minute apart.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a server is down for a minute
    interval: 1m
    input_series:
      - {series: 'up{job="jobserver",instance="h1"}', values: 1x1 0x2 1x1}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerDown, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerDown
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: critical}
            exp_annotations:
              summary: Server h1 does not respond.
              runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - {eval_time: 6m, alertname: JobServerDown, exp_alerts: []}
  - name: the servers are scraped under another job name for ten minutes
    interval: 1m
    input_series:
      - {series: 'up{job="jobserver",instance="h1"}', values: 1 stale _x8 1x1}
      - {series: 'up{job="kubernetes-pods",instance="h1"}', values: 1x11}
    alert_rule_test:
      - {eval_time: 5m, alertname: JobServerAbsent, exp_alerts: []}
      - eval_time: 6m
        alertname: JobServerAbsent
        exp_alerts:
          - exp_labels: {job: jobserver, severity: critical}
            exp_annotations:
              summary: Prometheus has no target in the scrape job jobserver, so no server is monitored.
              runbook_url: docs/troubleshooting.md#servers-are-missing-from-prometheus
      - {eval_time: 10m, alertname: JobServerAbsent, exp_alerts: []}
  - name: a deleted server is not replaced
    interval: 1m
    input_series:
      - {series: 'up{job="jobserver",instance="h1"}', values: 1x600}
      - {series: 'up{job="jobserver",instance="h2"}', values: 1x399 stale}
    alert_rule_test:
      - {eval_time: 409m, alertname: JobServerTargetsMissing, exp_alerts: []}
      - eval_time: 410m
        alertname: JobServerTargetsMissing
        exp_alerts:
          - exp_labels: {job: jobserver, severity: warning}
            exp_annotations:
              summary: Prometheus has fewer servers to scrape than usual (1).
              runbook_url: docs/troubleshooting.md#servers-are-missing-from-prometheus
      - {eval_time: 585m, alertname: JobServerTargetsMissing, exp_alerts: []}
  - name: a rollout runs an extra server for five minutes, and another server stops responding
    interval: 1m
    input_series:
      - {series: 'up{job="jobserver",instance="h1"}', values: 1x59 0x30}
      - {series: 'up{job="jobserver",instance="old"}', values: 1x64 stale}
      - {series: 'up{job="jobserver",instance="new"}', values: _x60 1x30}
    alert_rule_test:
      - {eval_time: 80m, alertname: JobServerTargetsMissing, exp_alerts: []}
  - name: the database is unavailable for a minute
    interval: 1m
    input_series:
      - {series: 'jobserver_database_up{job="jobserver",instance="h1"}', values: 1x1 0x2 1x1}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerDatabaseUnavailable, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerDatabaseUnavailable
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: critical}
            exp_annotations:
              summary: Server h1 cannot read the database, so it rejects new jobs.
              runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - {eval_time: 6m, alertname: JobServerDatabaseUnavailable, exp_alerts: []}
  - name: ZooKeeper is unavailable for a minute
    interval: 1m
    input_series:
      - {series: 'jobserver_zookeeper_connected{job="jobserver",instance="h1"}', values: 1x1 0x2 1x1}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerZooKeeperUnavailable, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerZooKeeperUnavailable
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: critical}
            exp_annotations:
              summary: Server h1 is not connected to ZooKeeper, so it cannot take over contexts.
              runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - {eval_time: 6m, alertname: JobServerZooKeeperUnavailable, exp_alerts: []}
  - name: a server stays degraded
    interval: 1m
    input_series:
      - {series: 'jobserver_health_problems{job="jobserver",instance="h1"}', values: 0x1 2x6 0x1}
    alert_rule_test:
      - {eval_time: 6m, alertname: JobServerDegraded, exp_alerts: []}
      - eval_time: 7m
        alertname: JobServerDegraded
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: warning}
            exp_annotations:
              summary: The health check of server h1 lists problems.
              runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - {eval_time: 10m, alertname: JobServerDegraded, exp_alerts: []}
  - name: a peer stays unreachable
    interval: 1m
    input_series:
      - {series: 'jobserver_unreachable{job="jobserver",instance="h1"}', values: 0x1 1x3 0x1}
    alert_rule_test:
      - {eval_time: 3m, alertname: JobServerPeerUnreachable, exp_alerts: []}
      - eval_time: 4m
        alertname: JobServerPeerUnreachable
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: warning}
            exp_annotations:
              summary: Server h1 cannot reach another server or a driver.
              runbook_url: docs/troubleshooting.md#servers-cannot-reach-each-other
      - {eval_time: 7m, alertname: JobServerPeerUnreachable, exp_alerts: []}
  - name: the first internal error fires, and a restart does not
    interval: 1m
    input_series:
      - {series: 'jobserver_internal_errors_total{job="jobserver",instance="h1"}', values: 0x2 1x12}
      - {series: 'jobserver_internal_errors_total{job="jobserver",instance="h2"}', values: 4x1 0x13}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerInternalErrors, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerInternalErrors
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: warning}
            exp_annotations:
              summary: Requests to server h1 failed with unexpected errors.
              runbook_url: docs/troubleshooting.md#a-request-fails
      - {eval_time: 14m, alertname: JobServerInternalErrors, exp_alerts: []}
  - name: a large share of failed calls fires, and a small share does not
    interval: 1m
    input_series:
      - {series: 'jobserver_rpc_calls_total{job="jobserver",instance="h1",protocol="jdbc",outcome="error"}', values: 0+1x10}
      - {series: 'jobserver_rpc_calls_total{job="jobserver",instance="h1",protocol="jdbc",outcome="ok"}', values: 0+4x10}
      - {series: 'jobserver_rpc_calls_total{job="jobserver",instance="h1",protocol="connect",outcome="error"}', values: 0+1x10}
      - {series: 'jobserver_rpc_calls_total{job="jobserver",instance="h1",protocol="connect",outcome="ok"}', values: 0+100x10}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerRpcErrors, exp_alerts: []}
      - eval_time: 10m
        alertname: JobServerRpcErrors
        exp_alerts:
          - exp_labels: {job: jobserver, protocol: jdbc, severity: warning}
            exp_annotations:
              summary: More than 10% of the jdbc calls failed in the last 10 minutes.
              runbook_url: docs/troubleshooting.md#a-request-fails
  - name: the first failover fires, and a restart does not
    interval: 1m
    input_series:
      - {series: 'jobserver_failovers_total{job="jobserver",instance="h1",context="shop",kind="adopted"}', values: 0x2 1x12}
      - {series: 'jobserver_failovers_total{job="jobserver",instance="h2",context="shop",kind="adopted"}', values: 4x1 0x13}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerFailover, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerFailover
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, severity: info}
            exp_annotations:
              summary: Context shop failed over in the last 10 minutes.
              runbook_url: docs/troubleshooting.md#a-context-fails-over
      - {eval_time: 14m, alertname: JobServerFailover, exp_alerts: []}
  - name: the first driver death fires, and a restart does not
    interval: 1m
    input_series:
      - {series: 'jobserver_driver_deaths_total{job="jobserver",instance="h1",context="shop"}', values: 0x2 1x12}
      - {series: 'jobserver_driver_deaths_total{job="jobserver",instance="h2",context="shop"}', values: 4x1 0x13}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerDriverDied, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerDriverDied
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, severity: warning}
            exp_annotations:
              summary: A driver of context shop died in the last 10 minutes.
              runbook_url: docs/troubleshooting.md#a-context-fails-over
      - {eval_time: 14m, alertname: JobServerDriverDied, exp_alerts: []}
  - name: a stuck failover fires although the leader changes
    interval: 1m
    input_series:
      - {series: 'jobserver_contexts{job="jobserver",instance="h1",state="RESTARTING"}', values: 0x1 1x1 stale}
      - {series: 'jobserver_contexts{job="jobserver",instance="h2",state="RESTARTING"}', values: _x4 1x4 0x1}
      - {series: 'jobserver_contexts{job="jobserver",instance="h2",state="RUNNING"}', values: _x4 3x6}
    alert_rule_test:
      - {eval_time: 6m, alertname: JobServerFailoverStuck, exp_alerts: []}
      - eval_time: 7m
        alertname: JobServerFailoverStuck
        exp_alerts:
          - exp_labels: {job: jobserver, severity: critical}
            exp_annotations:
              summary: A context has been waiting for a new driver for 5 minutes.
              runbook_url: docs/troubleshooting.md#failover-log-messages
      - {eval_time: 10m, alertname: JobServerFailoverStuck, exp_alerts: []}
  - name: a hot standby stays missing
    interval: 1m
    input_series:
      - {series: 'jobserver_contexts_without_hot_standby{job="jobserver",instance="h1",context="shop"}', values: 0x1 1x11 0x1}
    alert_rule_test:
      - {eval_time: 11m, alertname: JobServerNoHotStandby, exp_alerts: []}
      - eval_time: 12m
        alertname: JobServerNoHotStandby
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, severity: warning}
            exp_annotations:
              summary: Context shop lacks its hot standby, so a failover would be slow.
              runbook_url: docs/troubleshooting.md#a-context-fails-over
      - {eval_time: 15m, alertname: JobServerNoHotStandby, exp_alerts: []}
  - name: a context stays without executors
    interval: 1m
    input_series:
      - {series: 'jobserver_contexts_without_executors{job="jobserver",instance="h1"}', values: 0x1 1x6 0x1}
    alert_rule_test:
      - {eval_time: 6m, alertname: JobServerNoExecutors, exp_alerts: []}
      - eval_time: 7m
        alertname: JobServerNoExecutors
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: warning}
            exp_annotations:
              summary: A context on server h1 has no executors.
              runbook_url: docs/troubleshooting.md#a-job-is-slow
      - {eval_time: 10m, alertname: JobServerNoExecutors, exp_alerts: []}
  - name: contexts keep waiting for memory
    interval: 1m
    input_series:
      - {series: 'jobserver_contexts_waiting_for_memory{job="jobserver",instance="h1"}', values: 0x1 1x6 0x1}
    alert_rule_test:
      - {eval_time: 6m, alertname: JobServerOutOfMemoryBudget, exp_alerts: []}
      - eval_time: 7m
        alertname: JobServerOutOfMemoryBudget
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: warning}
            exp_annotations:
              summary: Contexts are waiting for memory on server h1.
              runbook_url: docs/troubleshooting.md#a-job-fails-or-runs-twice
      - {eval_time: 10m, alertname: JobServerOutOfMemoryBudget, exp_alerts: []}
  - name: a large share of failed jobs fires, and a small share or a single job does not
    interval: 1m
    input_series:
      - {series: 'jobserver_jobs_ended_total{job="jobserver",instance="h1",context="shop",status="ERROR"}', values: 0+1x10}
      - {series: 'jobserver_jobs_ended_total{job="jobserver",instance="h1",context="shop",status="FINISHED"}', values: 0+4x10}
      - {series: 'jobserver_jobs_ended_total{job="jobserver",instance="h1",context="busy",status="ERROR"}', values: 0+1x10}
      - {series: 'jobserver_jobs_ended_total{job="jobserver",instance="h1",context="busy",status="FINISHED"}', values: 0+100x10}
      - {series: 'jobserver_jobs_ended_total{job="jobserver",instance="h1",context="quiet",status="ERROR"}', values: 0x5 1x4}
      - {series: 'jobserver_jobs_ended_total{job="jobserver",instance="h1",context="quiet",status="FINISHED"}', values: 0x10}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerJobsFailing, exp_alerts: []}
      - eval_time: 10m
        alertname: JobServerJobsFailing
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, severity: warning}
            exp_annotations:
              summary: More than 10% of the jobs of context shop failed in the last 10 minutes.
              runbook_url: docs/troubleshooting.md#a-job-fails-or-runs-twice
  - name: a job is queued for ten minutes
    interval: 1m
    input_series:
      - {series: 'jobserver_oldest_queued_job_seconds{job="jobserver",instance="h1",context="shop"}', values: 590x1 610x1 590x1}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerQueueStalled, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerQueueStalled
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, severity: warning}
            exp_annotations:
              summary: A job of context shop has been queued for more than 10 minutes.
              runbook_url: docs/troubleshooting.md#a-job-is-slow
      - {eval_time: 5m, alertname: JobServerQueueStalled, exp_alerts: []}
  - name: a killed job keeps running
    interval: 1m
    input_series:
      - {series: 'jobserver_jobs_stuck{job="jobserver",instance="h1"}', values: 0x1 1x6 0x1}
    alert_rule_test:
      - {eval_time: 6m, alertname: JobServerJobsStuck, exp_alerts: []}
      - eval_time: 7m
        alertname: JobServerJobsStuck
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: warning}
            exp_annotations:
              summary: Killed jobs keep running in a context on server h1.
              runbook_url: docs/troubleshooting.md#a-job-fails-or-runs-twice
      - {eval_time: 10m, alertname: JobServerJobsStuck, exp_alerts: []}
  - name: the first checkpoint error fires, and a restart does not
    interval: 1m
    input_series:
      - {series: 'jobserver_checkpoint_errors_total{job="jobserver",instance="h1",cause="full"}', values: 0x2 1x7}
      - {series: 'jobserver_checkpoint_errors_total{job="jobserver",instance="h2",cause="full"}', values: 4x1 0x8}
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerCheckpointErrors, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerCheckpointErrors
        exp_alerts:
          - exp_labels: {job: jobserver, cause: full, severity: warning}
            exp_annotations:
              summary: Calls to the checkpoint store failed (full).
              runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - {eval_time: 9m, alertname: JobServerCheckpointErrors, exp_alerts: []}
  - name: the checkpoint store fills up and is freed
    interval: 1m
    input_series:
      - {series: 'jobserver_checkpoint_store_full{job="jobserver",instance="h1"}', values: 0x1 1x1 0x4}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerCheckpointStoreFull, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerCheckpointStoreFull
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: critical}
            exp_annotations:
              summary: Server h1 reports that the checkpoint store is full.
              runbook_url: docs/troubleshooting.md#a-disk-is-full
      - {eval_time: 7m, alertname: JobServerCheckpointStoreFull, exp_alerts: []}
  - name: a server directory fills up and is freed
    interval: 1m
    input_series:
      - {series: 'jobserver_server_dir_full{job="jobserver",instance="h1"}', values: 0x1 1x1 0x4}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerDirectoryFull, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerDirectoryFull
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: critical}
            exp_annotations:
              summary: The directory of server h1 is full.
              runbook_url: docs/troubleshooting.md#a-disk-is-full
      - {eval_time: 7m, alertname: JobServerDirectoryFull, exp_alerts: []}
  - name: the checkpoint falls behind
    interval: 1m
    input_series:
      - {series: 'jobserver_checkpoint_lag_seconds{job="jobserver",instance="h1",context="shop"}', values: 5x1 130x1 5x1}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerCheckpointLag, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerCheckpointLag
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, severity: warning}
            exp_annotations:
              summary: A failover of context shop would lose more than 2 minutes of asynchronous updates.
              runbook_url: docs/troubleshooting.md#data-is-missing-after-a-failover
      - {eval_time: 5m, alertname: JobServerCheckpointLag, exp_alerts: []}
  - name: a data file is damaged
    interval: 1m
    input_series:
      - {series: 'jobserver_contexts_damaged{job="jobserver",instance="h1"}', values: 0x1 1x1 0x1}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerDataDamaged, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerDataDamaged
        exp_alerts:
          - exp_labels: {job: jobserver, severity: critical}
            exp_annotations:
              summary: A context has damaged checkpoint files.
              runbook_url: docs/troubleshooting.md#a-checkpoint-is-damaged-or-missing
      - {eval_time: 5m, alertname: JobServerDataDamaged, exp_alerts: []}
  - name: a checkpoint is missing
    interval: 1m
    input_series:
      - {series: 'jobserver_contexts_without_checkpoint{job="jobserver",instance="h1"}', values: 0x1 1x1 0x1}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerCheckpointMissing, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerCheckpointMissing
        exp_alerts:
          - exp_labels: {job: jobserver, severity: critical}
            exp_annotations:
              summary: A context cannot start, because its checkpoint is missing or too old.
              runbook_url: docs/troubleshooting.md#a-checkpoint-is-damaged-or-missing
      - {eval_time: 5m, alertname: JobServerCheckpointMissing, exp_alerts: []}
  - name: a manifest is damaged
    interval: 1m
    input_series:
      - {series: 'jobserver_checkpoint_damaged{job="jobserver",instance="h1"}', values: 0x1 1x1 0x1}
      - {series: 'jobserver_checkpoint_damaged_objects{job="jobserver",instance="h1"}', values: 0x6}
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerCheckpointDamaged, exp_alerts: []}
      - eval_time: 2m
        alertname: JobServerCheckpointDamaged
        exp_alerts:
          - exp_labels: {job: jobserver, instance: h1, severity: critical}
            exp_annotations:
              summary: A context on server h1 has a damaged checkpoint.
              runbook_url: docs/troubleshooting.md#data-is-missing-after-a-failover
      - {eval_time: 5m, alertname: JobServerCheckpointDamaged, exp_alerts: []}
  - name: a stream fails and is cleared
    interval: 1m
    input_series:
      - series: 'jobserver_streams{job="jobserver",instance="h1",context="shop",stream="orders",state="RUNNING"}'
        values: 1x1 0x2 stale
      - series: 'jobserver_streams{job="jobserver",instance="h1",context="shop",stream="orders",state="FAILED"}'
        values: 0x1 1x2 stale
    alert_rule_test:
      - {eval_time: 2m, alertname: JobServerStreamFailed, exp_alerts: []}
      - eval_time: 3m
        alertname: JobServerStreamFailed
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, stream: orders, severity: critical}
            exp_annotations:
              summary: Stream orders of context shop has failed and will not restart.
              runbook_url: docs/troubleshooting.md#a-stream-has-stopped
      - {eval_time: 5m, alertname: JobServerStreamFailed, exp_alerts: []}
  - name: a stream restarts once, and later fails in every attempt
    interval: 1m
    input_series:
      - series: 'jobserver_streams{job="jobserver",instance="h1",context="shop",stream="orders",state="RESTARTING"}'
        values: 1 0x10 1x2 0 1x2 0x10
    alert_rule_test:
      - {eval_time: 1m, alertname: JobServerStreamRestarting, exp_alerts: []}
      - {eval_time: 16m, alertname: JobServerStreamRestarting, exp_alerts: []}
      - eval_time: 17m
        alertname: JobServerStreamRestarting
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, stream: orders, severity: warning}
            exp_annotations:
              summary: Stream orders of context shop was restarting for 5 of the last 10 minutes.
              runbook_url: docs/troubleshooting.md#a-stream-has-stopped
      - {eval_time: 28m, alertname: JobServerStreamRestarting, exp_alerts: []}
  - name: a running stream completes no batch
    interval: 1m
    input_series:
      - series: 'jobserver_stream_batch_age_seconds{job="jobserver",instance="h1",context="shop",stream="orders"}'
        values: 0+60x17 2
    alert_rule_test:
      - {eval_time: 15m, alertname: JobServerStreamStalled, exp_alerts: []}
      - eval_time: 16m
        alertname: JobServerStreamStalled
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, stream: orders, severity: warning}
            exp_annotations:
              summary: Stream orders of context shop has completed no batch for 15 minutes.
              runbook_url: docs/troubleshooting.md#data-is-stale
      - {eval_time: 18m, alertname: JobServerStreamStalled, exp_alerts: []}
  - name: a streaming table loses input, reads malformed records once, and falls behind
    interval: 1m
    input_series:
      - series: 'jobserver_stream_problems{job="jobserver",instance="h1",context="shop",stream="logs",kind="lost"}'
        values: 1x30 0x40
      - series: 'jobserver_stream_problems{job="jobserver",instance="h1",context="shop",stream="logs",kind="malformed"}'
        values: 7x70
      - series: 'jobserver_stream_unread_bytes{job="jobserver",instance="h1",context="shop",stream="logs"}'
        values: 200000000x30 500x40
    alert_rule_test:
      - eval_time: 20m
        alertname: JobServerStreamInputProblem
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, stream: logs, kind: lost, severity: critical}
            exp_annotations:
              summary: Stream logs of context shop reports a problem with its input (lost).
              runbook_url: docs/troubleshooting.md#a-streaming-table-reports-problems
      - {eval_time: 65m, alertname: JobServerStreamInputProblem, exp_alerts: []}
      - eval_time: 20m
        alertname: JobServerStreamBadRecords
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, stream: logs, kind: malformed, severity: warning}
            exp_annotations:
              summary: Stream logs of context shop has read malformed records in the last hour.
              runbook_url: docs/troubleshooting.md#a-streaming-table-reports-problems
      - {eval_time: 65m, alertname: JobServerStreamBadRecords, exp_alerts: []}
      - eval_time: 20m
        alertname: JobServerStreamBehind
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, stream: logs, severity: warning}
            exp_annotations:
              summary: Stream logs of context shop has had over 100 MB of unread files for 15 minutes.
              runbook_url: docs/troubleshooting.md#a-streaming-table-reports-problems
      - {eval_time: 65m, alertname: JobServerStreamBehind, exp_alerts: []}
  - name: live data stops changing while its context moves to another server
    interval: 1m
    input_series:
      - series: 'jobserver_object_age_seconds{job="jobserver",instance="h1",context="shop",object="orders"}'
        values: 5x59 60+60x4 stale
      - series: 'jobserver_object_age_seconds{job="jobserver",instance="h2",context="shop",object="orders"}'
        values: _x65 360+60x14 5
      - series: 'jobserver_object_age_seconds{job="jobserver",instance="h1",context="_other",object="_other"}'
        values: 5x59 60+60x20
    alert_rule_test:
      - {eval_time: 74m, alertname: JobServerDataStale, exp_alerts: []}
      - eval_time: 75m
        alertname: JobServerDataStale
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, object: orders, severity: warning}
            exp_annotations:
              summary: Named object orders of context shop used to change regularly, but has stopped changing.
              runbook_url: docs/troubleshooting.md#data-is-stale
      - {eval_time: 80m, alertname: JobServerDataStale, exp_alerts: []}
  - name: a daily backup is missed
    interval: 1m
    input_series:
      - series: 'jobserver_backup_age_seconds{job="jobserver",instance="h1"}'
        values: 90000+60x150 0+60x10
    alert_rule_test:
      - {eval_time: 90m, alertname: JobServerBackupTooOld, exp_alerts: []}
      - eval_time: 140m
        alertname: JobServerBackupTooOld
        exp_alerts:
          - exp_labels: {job: jobserver, severity: warning}
            exp_annotations:
              summary: No backup has succeeded in the last 26 hours.
              runbook_url: docs/troubleshooting.md#backups-fail
      - {eval_time: 155m, alertname: JobServerBackupTooOld, exp_alerts: []}
  - name: static data is never stale, but an hourly refresh that stops is
    interval: 1m
    input_series:
      - series: 'jobserver_object_age_seconds{job="jobserver",instance="h1",context="shop",object="countries"}'
        values: 0+60x400
      - series: 'jobserver_object_age_seconds{job="jobserver",instance="h1",context="shop",object="archive"}'
        values: 864000+60x400
      - series: 'jobserver_object_age_seconds{job="jobserver",instance="h1",context="shop",object="hourly"}'
        values: 0+60x59 0+60x59 0+60x59 0+60x220
    alert_rule_test:
      - {eval_time: 20m, alertname: JobServerDataStale, exp_alerts: []}
      - {eval_time: 179m, alertname: JobServerDataStale, exp_alerts: []}
      - {eval_time: 250m, alertname: JobServerDataStale, exp_alerts: []}
      - eval_time: 390m
        alertname: JobServerDataStale
        exp_alerts:
          - exp_labels: {job: jobserver, context: shop, object: hourly, severity: warning}
            exp_annotations:
              summary: Named object hourly of context shop used to change regularly, but has stopped changing.
              runbook_url: docs/troubleshooting.md#data-is-stale
