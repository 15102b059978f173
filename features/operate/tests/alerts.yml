# For `promtool test rules`. Each fault begins after 15 minutes, and its alert has ended after 35.
rule_files: [../monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'mobula_members_spare{job="shop", instance="a"}'
        values: 2x14 1x6 -1x4 0x15
      - series: 'mobula_members_dead{job="shop", instance="a"}'
        values: 0x14 1x6 3x4 0x15
    alert_rule_test:
      - {alertname: MobulaMajorityAtRisk, eval_time: 17m}
      - alertname: MobulaMajorityAtRisk
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: "Dead members cannot be retired by vote, and the majority can bear 1 more losses; see `mobula retire`"
      - {alertname: MobulaMajorityLost, eval_time: 21m}
      - alertname: MobulaMajorityLost
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "Some nodes of shop reach no majority; `mobula status` lists the dead members"
      - {alertname: MobulaMajorityAtRisk, eval_time: 35m}
      - {alertname: MobulaMajorityLost, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_members_died_total{job="shop", instance="a"}'
        values: 0x14 1x25
    alert_rule_test:
      - {alertname: MobulaNodeDied, eval_time: 14m}
      - alertname: MobulaNodeDied
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "A node has died without stopping in the last 10 minutes; `mobula logs` has its last lines"
      - {alertname: MobulaNodeDied, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_durable_journal_up{job="shop", instance="a"}'
        values: 1x14 0x4 1x20
    alert_rule_test:
      - {alertname: MobulaJournalDown, eval_time: 14m}
      - alertname: MobulaJournalDown
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical, instance: a}
            exp_annotations:
              summary: "a cannot use the journal, so its workflows, entities and streams wait"
      - {alertname: MobulaJournalDown, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_actors_ended_total{job="shop", kind="Supervisor", exit="max_intensity"}'
        values: _x15 1x25
    alert_rule_test:
      - {alertname: MobulaSupervisorGaveUp, eval_time: 14m}
      - alertname: MobulaSupervisorGaveUp
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "A supervisor has given up in the last 10 minutes; `mobula top` lists the failures"
      - {alertname: MobulaSupervisorGaveUp, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_tree_losses_total{job="shop"}'
        values: 0x14 1x25
    alert_rule_test:
      - {alertname: MobulaTreeLostState, eval_time: 14m}
      - alertname: MobulaTreeLostState
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "A tree may have lost stored state in the last 10 minutes; the dashboard and the log name it"
      - {alertname: MobulaTreeLostState, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_tree_losses_total{job="shop"}'
        values: _x15 1x25
      - series: 'mobula_tree_losses_total{job="healthy"}'
        values: _x15 0x25
    alert_rule_test:
      - {alertname: MobulaTreeLostState, eval_time: 14m}
      - alertname: MobulaTreeLostState
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "A tree may have lost stored state in the last 10 minutes; the dashboard and the log name it"
      - {alertname: MobulaTreeLostState, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_dead_letters_total{job="shop", reason="ended"}'
        values: _x15 3x25
    alert_rule_test:
      - {alertname: MobulaDeadLetters, eval_time: 14m}
      - alertname: MobulaDeadLetters
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: warning, reason: ended}
            exp_annotations:
              summary: "Accepted messages were never handled in the last 10 minutes (ended)"
      - {alertname: MobulaDeadLetters, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_stream_stuck{job="shop", stream="cards"}'
        values: 0x14 1x4 0x20
    alert_rule_test:
      - {alertname: MobulaStreamStuck, eval_time: 14m}
      - alertname: MobulaStreamStuck
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical, stream: cards}
            exp_annotations:
              summary: "The stream cards is stuck; `mobula streams` says why"
      - {alertname: MobulaStreamStuck, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_durable_stuck{job="shop", instance="a"}'
        values: 0x14 2x4 0x20
      - series: 'mobula_durable_stuck{job="shop", instance="b"}'
        values: 0x40
    alert_rule_test:
      - {alertname: MobulaWorkflowStuck, eval_time: 14m}
      - alertname: MobulaWorkflowStuck
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "2 workflows or entities are stuck; `mobula flows` says why"
      - {alertname: MobulaWorkflowStuck, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_members_alive{job="shop", instance="a"}'
        values: 3x14 stale _x4 3x20
    alert_rule_test:
      - {alertname: MobulaClusterVanished, eval_time: 14m}
      - alertname: MobulaClusterVanished
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "No node of shop reports any more"
      - {alertname: MobulaClusterVanished, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_certificate_expiry_seconds{job="shop", instance="a"}'
        values: 605700x19 9000000x20
    alert_rule_test:
      - {alertname: MobulaCertificateExpiring, eval_time: 14m}
      - alertname: MobulaCertificateExpiring
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical}
            exp_annotations:
              summary: "A certificate of shop expires within a week, and its node will drop out of the cluster"
      - {alertname: MobulaCertificateExpiring, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_memory_guard_kills_total{job="shop", instance="a"}'
        values: 0x14 1x25
    alert_rule_test:
      - {alertname: MobulaNodeOutOfMemory, eval_time: 14m}
      - alertname: MobulaNodeOutOfMemory
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, instance: a, severity: warning}
            exp_annotations:
              summary: "a has ended a process for lack of memory; `mobula top` names the largest one"
      - {alertname: MobulaNodeOutOfMemory, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_serve_down{job="shop", instance="a", service="api"}'
        values: 0x14 1x4 0x20
    alert_rule_test:
      - {alertname: MobulaServiceDown, eval_time: 14m}
      - alertname: MobulaServiceDown
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: shop, service: api, severity: critical}
            exp_annotations:
              summary: "The service api has no replica or does not start; `mobula services` says why"
      - {alertname: MobulaServiceDown, eval_time: 35m}
  - interval: 1m
    input_series:
      - series: 'mobula_durable_workflows_failed_total{job="shop", instance="a"}'
        values: 0x14 1x25
    alert_rule_test:
      - {alertname: MobulaWorkflowsFailing, eval_time: 14m}
      - alertname: MobulaWorkflowsFailing
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: "Workflows have failed in the last 10 minutes; `mobula flows` says why"
      - {alertname: MobulaWorkflowsFailing, eval_time: 35m}
  # A missed scrape does not repeat an old event.
  - interval: 1m
    input_series:
      - series: 'mobula_dead_letters_total{job="shop", reason="ended"}'
        values: 3x19 stale 3x20
    alert_rule_test:
      - {alertname: MobulaDeadLetters, eval_time: 30m}
  - interval: 1m
    input_series:
      - series: 'mobula_serve_rollout_pause_seconds{job="shop", instance="a", service="api"}'
        values: 0x14 0+60x18 0x5
      - series: 'mobula_members_missing_seconds{job="shop", instance="a"}'
        values: 0x14 0+60x18 0x5
      - series: 'mobula_declared_actor_running{job="shop", instance="a", actor="stock"}'
        values: 1x14 0x18 1x5
      - series: 'mobula_declared_actor_running{job="shop", instance="b", actor="stock"}'
        values: 0x40
      - series: 'mobula_declared_actor_running{job="shop", instance="c"}'
        values: 0x40
    alert_rule_test:
      - {alertname: MobulaRolloutStopped, eval_time: 25m}
      - alertname: MobulaRolloutStopped
        eval_time: 32m
        exp_alerts:
          - exp_labels: {job: shop, severity: warning, service: api}
            exp_annotations:
              summary: "The nodes have different releases of service api, and none has been replaced for 15 minutes"
      - {alertname: MobulaRolloutStopped, eval_time: 35m}
      - {alertname: MobulaNodeMissing, eval_time: 25m}
      - alertname: MobulaNodeMissing
        eval_time: 32m
        exp_alerts:
          - exp_labels: {job: shop, severity: warning}
            exp_annotations:
              summary: "A node has not come back for 15 minutes, so a rollout may have stopped there; `mobula top` names it"
      - {alertname: MobulaNodeMissing, eval_time: 35m}
      - {alertname: MobulaDeclaredActorAbsent, eval_time: 14m}
      - alertname: MobulaDeclaredActorAbsent
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: shop, severity: critical, actor: stock}
            exp_annotations:
              summary: "The declared actor stock runs on no node; see `mobula why stock`"
      - {alertname: MobulaDeclaredActorAbsent, eval_time: 35m}
