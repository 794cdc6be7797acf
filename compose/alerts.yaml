# Alerting rules for Prometheus. docs/overload.md and docs/archive.md say what to do when one fires.
groups:
  - name: instar-overload
    rules:
      - alert: InstarRefusesRequests
        expr: sum by (instance, class, queue) (increase(instar_scheduler_refused_total[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} refuses requests, because its queue for
            {{ $labels.class }} {{ $labels.queue }} is full.

      # The rate of the sum is the average number of requests that wait.
      - alert: InstarRequestsWait
        expr: |
          rate(instar_scheduler_queue_seconds_sum{queue=~"reads|writes"}[5m]) > 1
          and
          rate(instar_scheduler_queue_seconds_sum[5m])
            / rate(instar_scheduler_queue_seconds_count[5m]) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            On {{ $labels.instance }}, {{ $labels.class }} {{ $labels.queue }} wait more than
            half a second for their turn.

  - name: instar-archive
    rules:
      - alert: InstarArchiveLags
        expr: instar_archive_lag_seconds > 60
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            The writes that {{ $labels.instance }} has applied in the last {{ $value }} s cannot be
            restored from the archive.

      # The log may be archived while its bases fail. Restores then get ever slower, and nothing expires.
      - alert: InstarArchiveFails
        expr: instar_archive_failing == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} cannot upload to the archive, or delete from it.
            `instarctl doctor` shows the error.

      - alert: InstarArchiveHasGap
        expr: increase(instar_archive_gaps_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: The archive has a gap, and {{ $labels.instance }} has started from a new base.
