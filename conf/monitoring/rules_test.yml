# `promtool test rules rules_test.yml`: when each alert fires, and when not.
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
- interval: 15s
  input_series:
  - series: 'up{job="dynomite",instance="a"}'
    values: '1x20 0x20'
  - series: 'up{job="other",instance="b"}'
    values: '0x40'
  - series: 'process_start_time_seconds{job="dynomite",instance="a"}'
    values: '1x10 2x10 3x10 4x10'
  - series: 'process_open_fds{job="dynomite",instance="a"}'
    values: '850x60'
  - series: 'process_max_fds{job="dynomite",instance="a"}'
    values: '1000x60'
  alert_rule_test:
  - {eval_time: 5m, alertname: DynomiteDown, exp_alerts: []}
  - eval_time: 7m
    alertname: DynomiteDown
    exp_alerts:
    - exp_labels: {severity: critical, job: dynomite, instance: a}
      exp_annotations:
        summary: a does not answer at its stats port
        runbook_url: docs/monitoring.md#dynomitedown
  - {eval_time: 5m, alertname: DynomiteRestarts, exp_alerts: []}
  - eval_time: 9m
    alertname: DynomiteRestarts
    exp_alerts:
    - exp_labels: {severity: warning, job: dynomite, instance: a}
      exp_annotations:
        summary: a started 3 times within an hour
        runbook_url: docs/monitoring.md#dynomiterestarts
  - eval_time: 6m
    alertname: DynomiteDescriptorsRunOut
    exp_alerts:
    - exp_labels: {severity: warning, job: dynomite, instance: a}
      exp_annotations:
        summary: a has opened 85% of the files that it may open
        runbook_url: docs/monitoring.md#dynomitedescriptorsrunout

# The datastore: away, slow, overloaded.
- interval: 15s
  input_series:
  - series: 'dynomite_datastore_up{instance="away"}'
    values: '1x10 0x50'
  - series: 'dynomite_datastore_up{instance="a"}'
    values: '1x60'
  - series: 'dynomite_datastore_timeouts_total{instance="a"}'
    values: '0x10 1+1x50'
  - series: 'dynomite_datastore_silent{instance="a"}'
    values: '0x60'
  - series: 'dynomite_requests_refused_total{instance="a",reason="busy"}'
    values: '0+5x60'
  - series: 'dynomite_requests_refused_total{instance="away",reason="busy"}'
    values: '0x10 0+5x50'
  - series: 'dynomite_requests_refused_total{instance="a",reason="datastore_away"}'
    values: '0+5x60'
  - series: 'dynomite_requests_refused_total{instance="a",reason="not_permitted"}'
    values: '0+5x60'
  - series: 'dynomite_connections_refused_total{instance="a",reason="client_limit"}'
    values: '0+1x60'
  alert_rule_test:
  - {eval_time: 2m, alertname: DynomiteDatastoreAway, exp_alerts: []}
  - eval_time: 4m
    alertname: DynomiteDatastoreAway
    exp_alerts:
    - exp_labels: {severity: critical, instance: away}
      exp_annotations:
        summary: away cannot connect to its datastore
        runbook_url: docs/monitoring.md#dynomitedatastoreaway
  - eval_time: 6m
    alertname: DynomiteDatastoreSlow
    exp_alerts:
    - exp_labels: {severity: warning, instance: a}
      exp_annotations:
        summary: The datastore of a does not answer in time
        runbook_url: docs/monitoring.md#dynomitedatastoreslow
  - eval_time: 6m
    alertname: DynomiteOverloaded
    exp_alerts:
    - exp_labels: {severity: warning, instance: a, reason: busy}
      exp_annotations:
        summary: "a refuses requests: busy"
        runbook_url: docs/monitoring.md#dynomiteoverloaded
  - eval_time: 6m
    alertname: DynomiteConnectionsRefused
    exp_alerts:
    - exp_labels: {severity: warning, instance: a, reason: client_limit}
      exp_annotations:
        summary: a has as many clients as it may have
        runbook_url: docs/monitoring.md#dynomiteconnectionsrefused

# Replicas.
- interval: 15s
  input_series:
  - series: 'dynomite_peers_reachable{instance="a",peer="b:8101",peer_datacenter="dc1",peer_rack="r2"}'
    values: '1x10 0x50'
  - series: 'dynomite_peers_missed_writes_total{instance="a",peer="b:8101"}'
    values: '0x10 0+10x50'
  - series: 'dynomite_hints_oldest_seconds{instance="a",peer="b:8101",peer_datacenter="dc1",peer_rack="r2"}'
    values: '0+15x100'
  - series: 'dynomite_hints_oldest_seconds{instance="c",peer="b:8101",peer_datacenter="dc1",peer_rack="r2"}'
    values: '0+5x60'
  - series: 'dynomite_quorum_requests_total{instance="a",result="failed"}'
    values: '0x10 0+1x50'
  - series: 'dynomite_quorum_requests_total{instance="a",result="agreed"}'
    values: '0+100x60'
  alert_rule_test:
  - {eval_time: 3m, alertname: DynomitePeerUnreachable, exp_alerts: []}
  - eval_time: 5m
    alertname: DynomitePeerUnreachable
    exp_alerts:
    - exp_labels: {severity: warning, instance: a, peer: "b:8101", peer_datacenter: dc1, peer_rack: r2}
      exp_annotations:
        summary: a has no link to b:8101
        runbook_url: docs/monitoring.md#dynomitepeerunreachable
  - eval_time: 10m
    alertname: DynomiteWritesMissed
    exp_alerts:
    - exp_labels: {severity: warning, instance: a, peer: "b:8101"}
      exp_annotations:
        summary: b:8101 misses writes that a sent to all replicas
        runbook_url: docs/monitoring.md#dynomitewritesmissed
  - {eval_time: 1m, alertname: DynomiteReplicaBehind, exp_alerts: []}
  - eval_time: 20m
    alertname: DynomiteReplicaBehind
    exp_alerts:
    - exp_labels: {severity: warning, peer: "b:8101"}
      exp_annotations:
        summary: b:8101 has been behind the other replicas for 20m 0s
        runbook_url: docs/monitoring.md#dynomitereplicabehind
  - eval_time: 5m
    alertname: DynomiteQuorumFailing
    exp_alerts:
    - exp_labels: {severity: critical, instance: a, result: failed}
      exp_annotations:
        summary: Requests at a fail because too few replicas answer or agree
        runbook_url: docs/monitoring.md#dynomitequorumfailing

# Latencies come from histograms.
- interval: 15s
  input_series:
  - series: 'dynomite_latency_seconds_bucket{instance="a",class="read",le="0.1"}'
    values: '0+90x100'
  - series: 'dynomite_latency_seconds_bucket{instance="a",class="read",le="0.25"}'
    values: '0+100x100'
  # Fast enough: 99 % within 0.1 s.
  - series: 'dynomite_latency_seconds_bucket{instance="fast",class="read",le="0.05"}'
    values: '0+90x100'
  - series: 'dynomite_latency_seconds_bucket{instance="fast",class="read",le="0.1"}'
    values: '0+100x100'
  - series: 'dynomite_latency_seconds_bucket{instance="fast",class="read",le="+Inf"}'
    values: '0+100x100'
  - series: 'dynomite_latency_seconds_bucket{instance="a",class="read",le="+Inf"}'
    values: '0+100x100'
  alert_rule_test:
  - {eval_time: 5m, alertname: DynomiteLatencyHigh, exp_alerts: []}
  - eval_time: 20m
    alertname: DynomiteLatencyHigh
    exp_alerts:
    - exp_labels: {severity: warning, instance: a, class: read}
      exp_annotations:
        summary: 1 % of read requests at a take 235ms or longer
        runbook_url: docs/monitoring.md#dynomitelatencyhigh
- interval: 15s
  input_series:
  - series: 'dynomite_log_ready{instance="b"}'
    values: '1x40'
  - series: 'dynomite_log_has_leader{instance="b"}'
    values: '1x10 0x30'
  - series: 'dynomite_log_full{instance="b"}'
    values: '0x40'
  - series: 'dynomite_log_lost_entries{instance="a"}'
    values: '0x10 397x10 0x20'
  alert_rule_test:
  - {eval_time: 2m, alertname: DynomiteWritesLost, exp_alerts: []}
  - eval_time: 3m
    alertname: DynomiteWritesLost
    exp_alerts:
    - exp_labels: {severity: critical, instance: a}
      exp_annotations:
        summary: Writes to the keys of a are lost
        runbook_url: docs/monitoring.md#dynomitewriteslost
  - {eval_time: 7m, alertname: DynomiteWritesLost, exp_alerts: []}
  - {eval_time: 7m, alertname: DynomiteLogStalled, exp_alerts: []}
  - eval_time: 9m
    alertname: DynomiteLogStalled
    exp_alerts:
    - exp_labels: {severity: critical, instance: b}
      exp_annotations:
        summary: The log of b is not ready, has no leader, or is full
        runbook_url: docs/monitoring.md#dynomitelogstalled

# A catch-up is no alert while its end is in sight.
- interval: 1m
  input_series:
  - series: 'dynomite_log_ready{instance="a"}'
    values: '0x20'
  - series: 'dynomite_log_has_leader{instance="a"}'
    values: '1x20'
  - series: 'dynomite_log_full{instance="a"}'
    values: '0x20'
  - series: 'dynomite_log_copy_remaining_seconds{instance="a"}'
    values: '900-60x9 0x10'
  alert_rule_test:
  - {eval_time: 9m, alertname: DynomiteLogStalled, exp_alerts: []}
  - eval_time: 16m
    alertname: DynomiteLogStalled
    exp_alerts:
    - exp_labels: {severity: critical, instance: a}
      exp_annotations:
        summary: The log of a is not ready, has no leader, or is full
        runbook_url: docs/monitoring.md#dynomitelogstalled

# A replica that stops at the start is reported within two minutes.
- interval: 15s
  input_series:
  - series: 'dynomite_log_lag_seconds{instance="a",peer="b:8101"}'
    values: '0+15x20'
  - series: 'dynomite_log_lag_seconds{instance="a",peer="c:8101"}'
    values: '1x20'
  alert_rule_test:
  - eval_time: 2m
    alertname: DynomiteReplicaBehind
    exp_alerts:
    - exp_labels: {severity: warning, peer: "b:8101"}
      exp_annotations:
        summary: b:8101 has been behind the other replicas for 2m 0s
        runbook_url: docs/monitoring.md#dynomitereplicabehind
