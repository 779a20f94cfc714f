# Alert rules for Prometheus. docs/observability.md says when they fire, and when they do not.
# The job that scrapes servers and bridges should have "ringway" in its name.
groups:
  - name: ringway
    rules:
      # Each host of a cluster shows the figures of all of it. This lists all hosts but one of each
      # cluster, which is one that serves if there is any. Rules leave the listed hosts out.
      - record: ringway:repeats
        expr: ringway_cluster_serving unless topk by (cluster_id) (1, ringway_cluster_serving)

      # ---- Servers ----
      - alert: RingwayDown
        expr: >
          up{job=~".*ringway.*"} == 0
          or (up == 0 and on (job, instance) last_over_time(ringway_scrape_complete[1d]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down, or refuses Prometheus: see its log"
      - alert: RingwayNotAnswering
        expr: >
          ringway_scrape_complete == 0
          unless on (job, instance) (ringway_restoring == 1 or ringway_cluster_serving == 0)
          unless on (job, instance) ringway:repeats
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The queues of {{ $labels.instance }} do not answer: its disk stalls, or it is overloaded"
      - alert: RingwayRestoresTooLong
        # The range bridges the gaps of a server that is killed during each restore.
        expr: last_over_time(ringway_restoring[2m]) == 1
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} still reads its data directory, and serves nothing: see its log"
      - alert: RingwayRestarts
        # In a cluster, the uptime begins again with each leader.
        expr: >
          resets(ringway_uptime_seconds[15m]) > 3
          unless on (job, instance) last_over_time(ringway_cluster_serving[15m])
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} ends again and again: see its log for a failing disk"
      - alert: RingwayDiskFull
        expr: ringway_disk_full == 1 unless on (job, instance) ringway:repeats
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses puts, because its disk is full"
      - alert: RingwayDiskDamaged
        expr: ringway_disk_damaged == 1 unless on (job, instance) ringway:repeats
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found damaged or deleted files: its log names them"
      - alert: RingwayDiskAlmostFull
        expr: >
          ringway_disk_free_bytes < clamp_max(ringway_disk_size_bytes / 10, 20 * 2^30)
          unless on (job, instance) (ringway_disk_full == 1 or ringway:repeats)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ or $labels.member $labels.instance }} has {{ humanize1024 $value }}B left"
      - alert: RingwayShortOfMemory
        expr: increase(ringway_requests_shed_total[5m]) > 0 unless on (job, instance) ringway:repeats
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses requests for want of memory"
      - alert: RingwayTooManyConnections
        expr: >
          sum without (shard) (increase(ringway_requests_refused_total{code="TooManyConnections"}[3m])) > 0
          unless on (job, instance) ringway:repeats
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} keeps turning connections away: see --connections-max"
      - alert: RingwayQuotaExceeded
        expr: >
          sum without (shard) (increase(ringway_requests_refused_total{code="QuotaExceeded"}[3m])) > 0
          unless on (job, instance) ringway:repeats
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps refusing puts: see --quota, and the limits of users and connections"
      - alert: RingwayCpuTaken
        expr: rate(ringway_cpu_taken_seconds_total[5m]) > 0.1 unless on (job, instance) ringway:repeats
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Another process uses the CPU of shard {{ $labels.shard }} of {{ $labels.instance }}"
      - alert: RingwayCertificateExpires
        # Certificates that last only for days are usually renewed when a third of them is left.
        expr: >
          ringway_certificate_remaining_seconds < clamp_max(ringway_certificate_lifetime_seconds / 5, 14 * 86400)
          unless on (job, instance) ringway:repeats
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ or $labels.member $labels.instance }} has {{ humanizeDuration $value }} left"
      - alert: RingwaySpansLost
        # `for` is longer than the range, so that a single loss is not enough. Each host that runs
        # shards has counters of its own, so those of all hosts of a cluster are read.
        expr: >
          increase(ringway_spans_dropped_total[10m]) > 0
          unless on (job, instance) last_over_time(ringway_cluster_serving[10m])
          or max by (job, cluster_id, reason) (
            increase(ringway_spans_dropped_total[10m])
            * on (job, instance) group_left (cluster_id) ringway_cluster_serving
          ) > 0
        for: 12m
        labels: { severity: warning }
        annotations:
          summary: "{{ or $labels.instance $labels.job }} keeps losing spans ({{ $labels.reason }}): see its log and the collector"

      # ---- Queues ----
      - alert: RingwayQueueStuck
        # Messages wait or expire, and none is delivered or being worked on. A queue with several
        # groups is judged for each of them.
        expr: >
          (
            (ringway_queue_ready > 0 or ringway_queue_ready and increase(ringway_queue_expired_total[5m]) > 0)
              and rate(ringway_queue_delivered_total{queue!~"ringway-(workers|replies/.*)|.*[.]dead"}[5m]) == 0
              unless ringway_queue_leased > 0
              unless ignoring (group) ringway_queue_group_ready
            or ringway_queue_group_ready > 0
              and rate(ringway_queue_group_delivered_total{queue!~".*[.]dead"}[5m]) == 0
              unless ringway_queue_group_leased > 0
          )
          unless ignoring (group) ringway_queue_paused >= 2
          unless ignoring (group) ringway_queue_limited > 0
          unless on (job, instance) ringway:repeats
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "No consumer{{ with $labels.group }} of the group {{ . }}{{ end }} takes the messages of {{ $labels.queue }}"
      - alert: RingwayConsumersTooSlow
        # `for` is longer than the range, so that a single lease is not enough.
        expr: rate(ringway_queue_expired_leases_total[10m]) > 0 unless on (job, instance) ringway:repeats
        for: 12m
        labels: { severity: warning }
        annotations:
          summary: "Consumers of {{ $labels.queue }} do not finish within their lease"
      - alert: RingwayQueueFull
        # The counter of a queue also has messages that were too large.
        expr: >
          increase(ringway_queue_refused_total[5m]) > 0
          unless on (job, instance) (
            increase(ringway_requests_refused_total{code="TooLarge"}[5m]) > 0
            unless on (job, instance) increase(ringway_requests_refused_total{code="QueueFull"}[5m]) > 0
          )
          unless on (job, instance) ringway:repeats
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.queue }} is full, and refuses messages"
      - alert: RingwayDeadLetters
        # `increase` misses what a new queue has counted before Prometheus has first read it. If
        # the whole server is new to Prometheus and not new itself, the letters may have any age.
        expr: >
          (
            increase(ringway_queue_dead_letters_total[10m]) > 0
            or ringway_queue_pending_dead_letters > 0
            or ringway_queue_dead_letters_total > 0
              unless last_over_time(ringway_queue_dead_letters_total[1h] offset 10m)
              unless on (job, instance) (
                ringway_uptime_seconds > 600 unless last_over_time(ringway_uptime_seconds[1h] offset 10m)
              )
          )
          unless on (job, instance) ringway:repeats
        labels: { severity: warning }
        annotations:
          summary: "Messages of {{ $labels.queue }} have failed for good: see {{ $labels.queue }}.dead"

      # ---- Pools, workflows and bridges ----
      - alert: RingwayScheduleLeavesOutRuns
        expr: ringway_schedules_failing > 0 unless on (job, instance) ringway:repeats
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A schedule of {{ $labels.queue }} has left out its last run: see `ringway schedule ls`"
      - alert: RingwayWorkflowStuck
        expr: ringway_workflow_stuck > 0 unless on (job, instance) ringway:repeats
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} instances of {{ $labels.workflow }} have failed or are stuck: see `ringway flow ls --stuck`"
      - alert: RingwayJobsFail
        # More than a tenth of the attempts fail. A single job that fails for good is a dead letter.
        expr: >
          sum without (host, pid) (rate(ringway_pool_errors_total[5m]))
          > sum without (host, pid) (rate(ringway_pool_jobs_total[5m])) / 9
          unless on (job, instance) ringway:repeats
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: "Jobs of {{ $labels.queue }} keep failing: see the log of its pools"
      - alert: RingwayJobsHang
        expr: >
          ringway_pool_workers_busy > 0
          and increase(ringway_pool_jobs_total[5m]) + increase(ringway_pool_errors_total[5m]) == 0
          and on (job, instance, queue) (ringway_queue_ready > 0 unless ringway_queue_paused >= 2)
          unless on (job, instance) ringway:repeats
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The pool of {{ $labels.queue }} on {{ $labels.host }} ends no job while others wait: see --deadline"
      - alert: RingwayWorkersCannotStart
        expr: >
          ringway_pool_workers > 0 and ringway_pool_workers_running == 0
          unless on (job, instance) ringway:repeats
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The pool of {{ $labels.queue }} on {{ $labels.host }} has no running worker: see its log"
      - alert: RingwayWorkersCrash
        expr: increase(ringway_pool_restarts_total[10m]) > 5 unless on (job, instance) ringway:repeats
        labels: { severity: warning }
        annotations:
          summary: "Workers of {{ $labels.queue }} on {{ $labels.host }} end again and again: see the pool's log"
      - alert: RingwayBridgeStalled
        expr: ringway_bridge_stalled == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The bridge {{ $labels.bridge }} has work and copies nothing: see `ringway-bridge ls`"

      # ---- Clusters ----
      - alert: RingwayNoMajority
        expr: ringway_cluster_serving{cluster_id!=""} == 0 unless ringway:repeats
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster of {{ $labels.instance }} has no leader, and serves nothing: see `ringway cluster ls`"
      - alert: RingwayGroupAbsent
        expr: ringway_absent_groups > 0 unless on (job, instance) ringway:repeats
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Some queues of {{ $labels.instance }} have lost their majority: see `ringway cluster ls`"
      - alert: RingwayHostNotServing
        expr: >
          ringway_cluster_serving{cluster_id=""} == 0
          or ringway_cluster_serving == 0 and on (cluster_id) ringway_cluster_serving == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs, but is in no cluster or is cut off: its /readyz or its log says why"
      - alert: RingwayMemberFailed
        expr: >
          (ringway_member_reachable == 0 or ringway_member_disk_ok == 0)
          unless on (job, instance) ringway:repeats
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} is down, or its disk is full or stalled: see `ringway cluster ls`"
      - alert: RingwayMemberSick
        expr: ringway_member_sick == 1 unless on (job, instance) ringway:repeats
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} fails or stalls again and again: see `ringway cluster ls`"
      - alert: RingwayLinkBroken
        expr: ringway_link_broken == 1 unless on (job, instance) ringway:repeats
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.from }} does not reach {{ $labels.to }}: check the network between them"
      - alert: RingwayMemberBehind
        # A member that keeps up lacks only the entries that are on their way.
        expr: >
          (min_over_time(ringway_member_lag[5m]) > 10000 and deriv(ringway_member_lag[5m]) >= 0
          and ringway_member_reachable == 1) unless on (job, instance) ringway:repeats
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} does not catch up: check its disk and its network"
      - alert: RingwayManyElections
        # The term jumps when a host joins, so `increase` would count elections of the past.
        expr: changes(ringway_elections_total[10m]) > 5 unless on (job, instance) ringway:repeats
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.instance }} changes often: check the network and the disks"
