# Alert rules for Prometheus. docs/observability.md says when they fire, and when they do not.
# The job that scrapes servers and bridges should have "ringway" in its name.
groups:
  - name: ringway
    rules:
      # Each host of a cluster shows the figures of all of it. This lists all hosts but one of each
      # cluster, which is one that serves if there is any. Queries leave the listed hosts out.
      - record: ringway:repeats
        expr: ringway_cluster_serving unless topk by (cluster_id) (1, ringway_cluster_serving)
      # Alerts ask all hosts of a cluster that serve, or all if none does. They have the label
      # cluster_id and no instance, so that a host that restarts cannot reset their time.
      - record: ringway:witnesses
        expr: >
          (ringway_cluster_serving{cluster_id!=""} == 1
          or ringway_cluster_serving{cluster_id!=""} unless on (cluster_id) ringway_cluster_serving == 1) * 0 + 1

      # ---- The entries of `ringway status`. The server decides, and sets the severity. ----
      # If that list is cut, a cause whose entries are all left out counts once, without a subject.
      - record: ringway:entries
        expr: ringway_attention or on (job, instance, cause) ringway_attention_subjects > 0
      - record: ringway:attention
        expr: >
          max by (job, cluster_id, cause, severity, subject, queue)
          (ringway:entries * on (job, instance) group_left (cluster_id) ringway:witnesses)
          or ringway:entries unless on (job, instance) ringway_cluster_serving{cluster_id!=""}
      - alert: RingwayMemberFailed
        expr: ringway:attention{cause=~"host_down|host_disk"}
        for: 2m
        annotations: &entry
          summary: "{{ or $labels.subject $labels.instance $labels.cluster_id }}: {{ $labels.cause }}. `ringway status` has the remedy"
      - alert: RingwayGroupAbsent
        expr: ringway:attention{cause="group_absent"}
        for: 1m
        annotations: *entry
      - alert: RingwayCopiesMissing
        expr: ringway:attention{cause="copies_missing"}
        for: 10m
        annotations: *entry
      - alert: RingwayDiskDamaged
        expr: ringway:attention{cause="disk_damaged"}
        annotations: *entry
      - alert: RingwayDiskFull
        expr: ringway:attention{cause="disk_full"}
        for: 1m
        annotations: *entry
      - alert: RingwayShortOfMemory
        expr: ringway:attention{cause="memory_short"}
        annotations: *entry
      - alert: RingwayTooManyConnections
        expr: ringway:attention{cause="connections_refused"}
        for: 5m
        annotations: *entry
      - alert: RingwayWorkersCannotStart
        expr: ringway:attention{cause="workers_fail"}
        for: 5m
        annotations: *entry
      - alert: RingwayDeployFailed
        expr: ringway:attention{cause="deploy_failed"}
        for: 5m
        annotations: *entry
      - alert: RingwayQueueStuck
        expr: ringway:attention{cause=~"stuck|messages_expire"}
        for: 10m
        annotations: *entry
      - alert: RingwayQueueFull
        expr: ringway:attention{cause="queue_full"}
        annotations: *entry
      - alert: RingwayMemberSick
        expr: ringway:attention{cause="host_sick"}
        for: 3m
        annotations: *entry
      - alert: RingwayLinkBroken
        expr: ringway:attention{cause="link_broken"}
        for: 2m
        annotations: *entry
      - alert: RingwayDiskAlmostFull
        expr: ringway:attention{cause="disk_low"} unless on (job, instance, cluster_id) ringway:attention{cause="disk_full"}
        for: 5m
        annotations: *entry
      - alert: RingwayReloadFailed
        expr: ringway:attention{cause="reload_failed"}
        for: 5m
        annotations: *entry
      - alert: RingwayUsersDiffer
        expr: ringway:attention{cause="users_differ"}
        for: 10m
        annotations: *entry
      - alert: RingwayCertificateExpires
        expr: ringway:attention{cause="certificate"}
        for: 5m
        annotations: *entry
      - alert: RingwayQuotaExceeded
        expr: ringway:attention{cause="quota_exceeded"}
        for: 10m
        annotations: *entry
      - alert: RingwayShardSaturated
        expr: ringway:attention{cause=~"hot_shard|shards_busy"}
        for: 15m
        annotations: *entry
      - alert: RingwayCpuTaken
        expr: ringway:attention{cause="cpu_taken"}
        for: 5m
        annotations: *entry
      - alert: RingwayWorkflowStuck
        expr: ringway:attention{cause="workflow_stuck"}
        for: 2m
        annotations: *entry
      - alert: RingwayScheduleLeavesOutRuns
        expr: ringway:attention{cause="schedule_refused"}
        for: 5m
        annotations: *entry
      - alert: RingwayConsumersTooSlow
        # `for` is longer than the range, so that a single lease is not enough.
        expr: last_over_time(ringway:attention{cause="leases_expire"}[9m])
        for: 12m
        annotations: *entry
      - alert: RingwayDeadLetters
        expr: ringway:attention{cause="dead_letters"}
        annotations: *entry
      - alert: RingwayJobsFail
        expr: ringway:attention{cause="jobs_fail"}
        for: 6m
        annotations: *entry

      # ---- What a server cannot know: that it is silent, its past, and the view of others. ----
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
          max by (job, cluster_id)
          (ringway_scrape_complete * on (job, instance) group_left (cluster_id) (ringway_cluster_serving == 1)) == 0
          or ringway_scrape_complete == 0 unless on (job, instance) (ringway_restoring == 1 or ringway_cluster_serving)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The queues of {{ or $labels.instance $labels.cluster_id }} do not answer: its disk stalls, or it is overloaded"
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
      - alert: RingwaySpansLost
        # `for` is longer than the range, so that a single loss is not enough.
        expr: >
          max by (job, cluster_id, member, reason)
          (increase(ringway_spans_dropped_total[10m]) * on (job, instance) group_left (cluster_id) ringway:witnesses) > 0
          or increase(ringway_spans_dropped_total{member=""}[10m]) > 0
        for: 12m
        labels: { severity: warning }
        annotations:
          summary: "{{ or $labels.member $labels.instance }} keeps losing spans ({{ $labels.reason }}): see its log and the collector"
      - alert: RingwayWorkersCrash
        expr: >
          max by (job, cluster_id, queue, host)
          (increase(ringway_pool_restarts_total[10m]) * on (job, instance) group_left (cluster_id) ringway:witnesses) > 5
          or increase(ringway_pool_restarts_total[10m]) > 5
          unless on (job, instance) last_over_time(ringway_cluster_serving[10m])
        labels: { severity: warning }
        annotations:
          summary: "Workers of {{ $labels.queue }} on {{ $labels.host }} end again and again: see the pool's log"
      - alert: RingwayBridgeStalled
        expr: ringway_bridge_stalled == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The bridge {{ $labels.bridge }} has work and copies nothing: see `ringway-bridge ls`"
      - alert: RingwayNoMajority
        expr: max by (job, cluster_id) (ringway_cluster_serving{cluster_id!=""}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster {{ $labels.cluster_id }} has no leader, and serves nothing: see `ringway cluster ls`"
      - alert: RingwayHostNotServing
        expr: >
          ringway_cluster_serving{cluster_id=""} == 0
          or ringway_cluster_serving == 0 and on (cluster_id) ringway_cluster_serving == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs, but is in no cluster or is cut off: its /readyz or its log says why"
      - alert: RingwayMemberBehind
        # A member that keeps up lacks only the entries that are on their way.
        expr: >
          max by (job, cluster_id, member)
          ((min_over_time(ringway_member_lag[5m]) > 10000 and deriv(ringway_member_lag[5m]) >= 0
          and ringway_member_reachable == 1) * on (job, instance) group_left (cluster_id) ringway:witnesses)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} does not catch up: check its disk and its network"
      - alert: RingwayManyElections
        # The term jumps when a host joins, so `increase` would count elections of the past.
        expr: >
          max by (job, cluster_id)
          (changes(ringway_elections_total[10m]) * on (job, instance) group_left (cluster_id) ringway:witnesses) > 5
        labels: { severity: warning }
        annotations:
          summary: "The leader of the cluster {{ $labels.cluster_id }} changes often: check the network and the disks"
