# Alerting rules for Prometheus. docs/overload.md says what to do when one fires.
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
