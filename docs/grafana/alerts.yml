# Alerts for Prometheus: name this file under `rule_files`.
#
# The metrics of queues come from one worker, and for a moment from two: hence `max by (queue)`.
groups:
  - name: leveret
    rules:
      - alert: LeveretNoWorkers
        expr: absent(leveret_workers) or max(leveret_workers) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No worker runs
          description: No worker reports to the broker, or Prometheus reaches none. Look at the log of `leveret worker`.

      - alert: LeveretWorkerTakesNothing
        expr: leveret_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes no jobs"
          description: The worker lives, but does not read its queues. Its /readyz says why.

      # RabbitMQ cannot tell the age of its oldest job. There the mean wait of the jobs that start takes its place.
      - alert: LeveretBacklog
        expr: >-
          (
            max by (queue) (leveret_queue_oldest_seconds)
            or
            sum by (queue) (rate(leveret_wait_seconds_sum[5m])) / sum by (queue) (rate(leveret_wait_seconds_count[5m]))
            and (
              max by (queue) (leveret_queue_messages{state="ready"}) > 0
              or max by (queue) (leveret_queue_prefetched_jobs) > 0
            )
          ) > 300
          unless max by (queue) (leveret_queue_paused) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Jobs of {{ $labels.queue }} wait for {{ $value | humanizeDuration }}"
          description: "`leveret jobs why ID` says why a job waits. Often more workers help."

      - alert: LeveretLimitBacklog
        expr: max by (limit) (leveret_limit_oldest_seconds) > 900
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Jobs have waited for the limit {{ $labels.limit }} for {{ $value | humanizeDuration }}"
          description: "`leveret limits --parked` shows the keys, and the jobs that have their permits."

      - alert: LeveretQueueStuck
        expr: >-
          max by (queue) (leveret_queue_stalled_seconds) > 300
          and max by (queue) (leveret_queue_consumers) > 0
        labels: { severity: critical }
        annotations:
          summary: "Jobs of {{ $labels.queue }} wait, and none has started for {{ $value | humanizeDuration }}"
          description: "`leveret top` shows the jobs that keep its workers busy."

      - alert: LeveretJobRunsLong
        expr: max by (task) (leveret_longest_running_seconds) > 900
        labels: { severity: warning }
        annotations:
          summary: "A job of {{ $labels.task }} has run for {{ $value | humanizeDuration }}"
          description: "It may hang. `leveret top` shows its id and its worker."

      # RabbitMQ counts only messages.
      - alert: LeveretNoConsumer
        expr: >-
          (
            max by (queue) (leveret_queue_jobs{state="ready"})
            or max by (queue) (leveret_queue_messages{state="ready"})
          ) > 0
          and max by (queue) (leveret_queue_consumers) == 0
          unless max by (queue) (leveret_queue_paused) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "No worker takes jobs of {{ $labels.queue }}"
          description: "Start a worker of this queue: `leveret worker APP --queue {{ $labels.queue }}`."

      - alert: LeveretTaskFails
        expr: >-
          sum by (task) (increase(leveret_jobs_total{end="dead"}[10m]))
          / sum by (task) (increase(leveret_jobs_total[10m])) > 0.05
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the finished jobs of {{ $labels.task }} are dead"
          description: "`leveret dead list --task {{ $labels.task }}` shows the errors."

      - alert: LeveretProcessesDie
        expr: sum by (reason) (increase(leveret_child_deaths_total[10m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Processes of workers die: {{ $labels.reason }}"
          description: The log of `leveret worker` names the jobs that ran in them.

      - alert: LeveretScheduleLate
        expr: max by (schedule) (leveret_schedule_late_seconds) > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The schedule {{ $labels.schedule }} is {{ $value | humanizeDuration }} late"
          description: "`leveret schedules list` says when it ran last, and why not since."
