# Prometheus alert rules. They expect the scrape job `jobserver`. Adjust the thresholds to your load.
# Each runbook_url is a path in the project's repository; put the address of your copy in front of it.
groups:
  - name: jobserver-servers
    rules:
      - alert: JobServerDown
        expr: up{job="jobserver"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} does not respond.
          runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      # With service discovery, a deleted server has no `up` series, so JobServerDown cannot report it.
      - alert: JobServerAbsent
        expr: absent(up{job="jobserver"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no target in the scrape job jobserver, so no server is monitored.
          runbook_url: docs/troubleshooting.md#servers-are-missing-from-prometheus
      # The median ignores extra servers during a rollout, and accepts a deliberate reduction after three hours.
      - alert: JobServerTargetsMissing
        expr: |
          count by (job) (up{job="jobserver"})
            < quantile_over_time(0.5, count by (job) (up{job="jobserver"})[6h:1m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Prometheus has fewer servers to scrape than usual ({{ $value }}).
          runbook_url: docs/troubleshooting.md#servers-are-missing-from-prometheus
      - alert: JobServerDatabaseUnavailable
        expr: jobserver_database_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} cannot read the database, so it rejects new jobs.
          runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - alert: JobServerZooKeeperUnavailable
        expr: jobserver_zookeeper_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} is not connected to ZooKeeper, so it cannot take over contexts.
          runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - alert: JobServerDegraded
        expr: jobserver_health_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The health check of server {{ $labels.instance }} lists problems.
          runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - alert: JobServerPeerUnreachable
        expr: jobserver_unreachable > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.instance }} cannot reach another server or a driver.
          runbook_url: docs/troubleshooting.md#servers-cannot-reach-each-other
      - alert: JobServerInternalErrors
        expr: increase(jobserver_internal_errors_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Requests to server {{ $labels.instance }} failed with unexpected errors.
          runbook_url: docs/troubleshooting.md#a-request-fails
      - alert: JobServerRpcErrors
        expr: |
          sum by (job, protocol) (increase(jobserver_rpc_calls_total{outcome="error"}[10m])) >= 5
          and sum by (job, protocol) (increase(jobserver_rpc_calls_total{outcome="error"}[10m]))
            > 0.1 * sum by (job, protocol) (increase(jobserver_rpc_calls_total[10m]))
        labels: {severity: warning}
        annotations:
          summary: More than 10% of the {{ $labels.protocol }} calls failed in the last 10 minutes.
          runbook_url: docs/troubleshooting.md#a-request-fails

  - name: jobserver-contexts
    rules:
      - alert: JobServerFailover
        expr: sum by (job, context) (increase(jobserver_failovers_total[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: Context {{ $labels.context }} failed over in the last 10 minutes.
          runbook_url: docs/troubleshooting.md#a-context-fails-over
      - alert: JobServerDriverDied
        expr: sum by (job, context) (increase(jobserver_driver_deaths_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A driver of context {{ $labels.context }} died in the last 10 minutes.
          runbook_url: docs/troubleshooting.md#a-context-fails-over
      - alert: JobServerFailoverStuck
        expr: max by (job) (jobserver_contexts{state="RESTARTING"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A context has been waiting for a new driver for 5 minutes.
          runbook_url: docs/troubleshooting.md#failover-log-messages
      - alert: JobServerNoHotStandby
        expr: sum by (job, context) (jobserver_contexts_without_hot_standby) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Context {{ $labels.context }} lacks its hot standby, so a failover would be slow.
          runbook_url: docs/troubleshooting.md#a-context-fails-over
      - alert: JobServerNoExecutors
        expr: jobserver_contexts_without_executors > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A context on server {{ $labels.instance }} has no executors.
          runbook_url: docs/troubleshooting.md#a-job-is-slow
      - alert: JobServerOutOfMemoryBudget
        expr: jobserver_contexts_waiting_for_memory > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Contexts are waiting for memory on server {{ $labels.instance }}.
          runbook_url: docs/troubleshooting.md#a-job-fails-or-runs-twice

  - name: jobserver-jobs
    rules:
      - alert: JobServerJobsFailing
        expr: |
          sum by (job, context) (increase(jobserver_jobs_ended_total{status="ERROR"}[10m])) >= 5
          and sum by (job, context) (increase(jobserver_jobs_ended_total{status="ERROR"}[10m]))
            > 0.1 * sum by (job, context) (increase(jobserver_jobs_ended_total[10m]))
        labels: {severity: warning}
        annotations:
          summary: More than 10% of the jobs of context {{ $labels.context }} failed in the last 10 minutes.
          runbook_url: docs/troubleshooting.md#a-job-fails-or-runs-twice
      - alert: JobServerQueueStalled
        expr: max by (job, context) (jobserver_oldest_queued_job_seconds) > 600
        labels: {severity: warning}
        annotations:
          summary: A job of context {{ $labels.context }} has been queued for more than 10 minutes.
          runbook_url: docs/troubleshooting.md#a-job-is-slow
      - alert: JobServerJobsStuck
        expr: jobserver_jobs_stuck > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Killed jobs keep running in a context on server {{ $labels.instance }}.
          runbook_url: docs/troubleshooting.md#a-job-fails-or-runs-twice

  - name: jobserver-live-data
    rules:
      - alert: JobServerStreamFailed
        expr: sum by (job, context, stream) (jobserver_streams{state="FAILED"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Stream {{ $labels.stream }} of context {{ $labels.context }} has failed and will not restart.
          runbook_url: docs/troubleshooting.md#a-stream-has-stopped
      # A stream that keeps failing is RUNNING for a moment in each attempt, which would reset a `for` clause.
      - alert: JobServerStreamRestarting
        expr: sum_over_time((sum by (job, context, stream) (jobserver_streams{state="RESTARTING"}) > bool 0)[10m:1m]) >= 5
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} of context {{ $labels.context }} was restarting for 5 of the last 10 minutes.
          runbook_url: docs/troubleshooting.md#a-stream-has-stopped
      - alert: JobServerStreamStalled
        expr: max by (job, context, stream) (jobserver_stream_batch_age_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} of context {{ $labels.context }} has completed no batch for 15 minutes.
          runbook_url: docs/troubleshooting.md#data-is-stale
      - alert: JobServerStreamInputProblem
        expr: sum by (job, context, stream, kind) (jobserver_stream_problems{kind=~"lost|ambiguous|warning"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Stream {{ $labels.stream }} of context {{ $labels.context }} reports a problem with its input ({{ $labels.kind }}).
          runbook_url: docs/troubleshooting.md#a-streaming-table-reports-problems
      - alert: JobServerStreamBadRecords
        expr: |
          sum by (job, context, stream, kind) (jobserver_stream_problems{kind=~"malformed|rescued"}) > 0
          unless sum by (job, context, stream, kind) (jobserver_stream_problems)
            == sum by (job, context, stream, kind) (jobserver_stream_problems offset 1h)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} of context {{ $labels.context }} has read {{ $labels.kind }} records in the last hour.
          runbook_url: docs/troubleshooting.md#a-streaming-table-reports-problems
      - alert: JobServerStreamBehind
        expr: sum by (job, context, stream) (jobserver_stream_unread_bytes) > 100e6
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} of context {{ $labels.context }} has had over 100 MB of unread files for 15 minutes.
          runbook_url: docs/troubleshooting.md#a-streaming-table-reports-problems
      # Compares an object's age with its usual age. Static data never fires, because its age is at most twice its median.
      - alert: JobServerDataStale
        expr: |
          max by (job, context, object) (jobserver_object_age_seconds{context!="_other"}) > 900
          and max by (job, context, object) (jobserver_object_age_seconds)
            > 4 * quantile_over_time(0.5, max by (job, context, object) (jobserver_object_age_seconds)[1d:1m])
        labels: {severity: warning}
        annotations:
          summary: Named object {{ $labels.object }} of context {{ $labels.context }} used to change regularly, but has stopped changing.
          runbook_url: docs/troubleshooting.md#data-is-stale

  - name: jobserver-checkpoints
    rules:
      - alert: JobServerCheckpointErrors
        expr: sum by (job, cause) (increase(jobserver_checkpoint_errors_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Calls to the checkpoint store failed ({{ $labels.cause }}).
          runbook_url: docs/troubleshooting.md#a-server-or-dependency-is-unavailable
      - alert: JobServerCheckpointStoreFull
        expr: max_over_time(jobserver_checkpoint_store_full[2m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} reports that the checkpoint store is full.
          runbook_url: docs/troubleshooting.md#a-disk-is-full
      - alert: JobServerDirectoryFull
        expr: max_over_time(jobserver_server_dir_full[2m]) > 0
        labels: {severity: critical}
        annotations:
          summary: The directory of server {{ $labels.instance }} is full.
          runbook_url: docs/troubleshooting.md#a-disk-is-full
      - alert: JobServerBackupTooOld
        expr: min by (job) (jobserver_backup_age_seconds) > 26 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No backup has succeeded in the last 26 hours.
          runbook_url: docs/troubleshooting.md#backups-fail
      - alert: JobServerCheckpointLag
        expr: max by (job, context) (jobserver_checkpoint_lag_seconds) > 120
        labels: {severity: warning}
        annotations:
          summary: A failover of context {{ $labels.context }} would lose more than 2 minutes of asynchronous updates.
          runbook_url: docs/troubleshooting.md#data-is-missing-after-a-failover
      - alert: JobServerDataDamaged
        expr: max by (job) (jobserver_contexts_damaged) > 0
        labels: {severity: critical}
        annotations:
          summary: A context has damaged checkpoint files.
          runbook_url: docs/troubleshooting.md#a-checkpoint-is-damaged-or-missing
      - alert: JobServerCheckpointMissing
        expr: max by (job) (jobserver_contexts_without_checkpoint) > 0
        labels: {severity: critical}
        annotations:
          summary: A context cannot start, because its checkpoint is missing or too old.
          runbook_url: docs/troubleshooting.md#a-checkpoint-is-damaged-or-missing
      - alert: JobServerCheckpointDamaged
        expr: jobserver_checkpoint_damaged + jobserver_checkpoint_damaged_objects > 0
        labels: {severity: critical}
        annotations:
          summary: A context on server {{ $labels.instance }} has a damaged checkpoint.
          runbook_url: docs/troubleshooting.md#data-is-missing-after-a-failover
