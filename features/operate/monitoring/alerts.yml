# Alert rules for Prometheus. They assume one job for each cluster.
groups:
  - name: mobula
    rules:
      - alert: MobulaClusterVanished
        expr: count by (job) (last_over_time(mobula_members_alive[1d])) unless count by (job) (mobula_members_alive)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} reports any more"
      - alert: MobulaCertificateExpiring
        expr: min by (job) (mobula_certificate_expiry_seconds) - time() < 7 * 24 * 3600
        labels:
          severity: critical
        annotations:
          summary: "A certificate of {{ $labels.job }} expires within a week, and its node will drop out of the cluster"
      - alert: MobulaMemberUnreachable
        expr: mobula_members_unreachable > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach some members"
      - alert: MobulaViewsDiffer
        expr: max by (job) (mobula_members_alive) != min by (job) (mobula_members_alive)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The nodes disagree about their number, so the cluster may be partitioned"
      - alert: MobulaMajorityAtRisk
        expr: min by (job) (mobula_members_spare >= 0 and mobula_members_dead > 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Dead members cannot be retired by vote, and the majority can bear {{ $value }} more losses; see `mobula retire`"
      - alert: MobulaMajorityLost
        expr: count by (job) (mobula_members_spare < 0)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Some nodes of {{ $labels.job }} reach no majority; `mobula status` lists the dead members"
      - alert: MobulaRestartLoop
        expr: sum by (job, kind) (rate(mobula_restarts_total[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Actors of type {{ $labels.kind }} keep restarting"
      - alert: MobulaNoCapacity
        expr: sum by (job) (mobula_pending_actors) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Actors are waiting for capacity"
      - alert: MobulaStoreNearlyFull
        expr: mobula_store_used_bytes / mobula_store_capacity_bytes > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The object store of {{ $labels.instance }} is over 90% full"
      - alert: MobulaNodeOutOfMemory
        expr: sum by (job, instance) (increase(mobula_memory_guard_kills_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has ended a process for lack of memory; `mobula top` names the largest one"
      - alert: MobulaServiceDown
        expr: max by (job, service) (mobula_serve_down) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The service {{ $labels.service }} has no replica or does not start; `mobula services` says why"
      - alert: MobulaServiceErrors
        expr: >-
          sum by (job, service) (rate(mobula_serve_responses_total{status=~"5.."}[5m]))
          / sum by (job, service) (rate(mobula_serve_responses_total[5m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Over 5% of the responses of service {{ $labels.service }} are server errors"
      - alert: MobulaReplicasFailing
        expr: sum by (job, service) (increase(mobula_serve_replica_failures_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Replicas of service {{ $labels.service }} have failed in the last 10 minutes"
      - alert: MobulaRolloutStopped
        expr: min by (job, service) (mobula_serve_rollout_pause_seconds) > 900
        labels:
          severity: warning
        annotations:
          summary: "The nodes have different releases of service {{ $labels.service }}, and none has been replaced for 15 minutes"
      - alert: MobulaNodeMissing
        expr: max by (job) (mobula_members_missing_seconds) > 900
        labels:
          severity: warning
        annotations:
          summary: "A node has not come back for 15 minutes, so a rollout may have stopped there; `mobula top` names it"
      # A node that cannot tell reports NaN, which makes the sum NaN too.
      - alert: MobulaDeclaredActorAbsent
        expr: sum by (job, actor) (mobula_declared_actor_running{actor!=""}) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The declared actor {{ $labels.actor }} runs on no node; see `mobula why {{ $labels.actor }}`"
      - alert: MobulaNodeDied
        expr: sum by (job) (increase(mobula_members_died_total[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "A node has died without stopping in the last 10 minutes; `mobula logs` has its last lines"
      # A new node can report a loss before its first scrape, which `increase` alone would miss.
      - alert: MobulaTreeLostState
        expr: >-
          sum by (job) (
            increase(mobula_tree_losses_total[10m]) > 0
            or (mobula_tree_losses_total > 0 unless last_over_time(mobula_tree_losses_total[1h] offset 10m))
          )
        labels:
          severity: critical
        annotations:
          summary: "A tree may have lost stored state in the last 10 minutes; the dashboard and the log name it"
      - alert: MobulaJournalDown
        expr: mobula_durable_journal_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot use the journal, so its workflows, entities and streams wait"
      # These two counters appear with their first event, which `increase` alone would miss. Looking back for an hour
      # keeps a missed scrape from making an old event look new.
      - alert: MobulaSupervisorGaveUp
        expr: >-
          sum by (job) (
            increase(mobula_actors_ended_total{exit="max_intensity"}[10m]) > 0
            or mobula_actors_ended_total{exit="max_intensity"}
            unless last_over_time(mobula_actors_ended_total{exit="max_intensity"}[1h] offset 10m)
          )
        labels:
          severity: critical
        annotations:
          summary: "A supervisor has given up in the last 10 minutes; `mobula top` lists the failures"
      - alert: MobulaDeadLetters
        expr: >-
          sum by (job, reason) (
            increase(mobula_dead_letters_total[10m]) > 0
            or mobula_dead_letters_total unless last_over_time(mobula_dead_letters_total[1h] offset 10m)
          )
        labels:
          severity: warning
        annotations:
          summary: "Accepted messages were never handled in the last 10 minutes ({{ $labels.reason }})"
      - alert: MobulaStreamStuck
        expr: max by (job, stream) (mobula_stream_stuck) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The stream {{ $labels.stream }} is stuck; `mobula streams` says why"
      - alert: MobulaWorkflowsFailing
        expr: sum by (job) (increase(mobula_durable_workflows_failed_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Workflows have failed in the last 10 minutes; `mobula flows` says why"
      - alert: MobulaWorkflowStuck
        expr: max by (job) (mobula_durable_stuck) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} workflows or entities are stuck; `mobula flows` says why"
