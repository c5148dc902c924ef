# Recording and alert rules for Prometheus: put the file into rule_files. The job is called `dynomite`, as in prometheus.yml.
# Each alert has a runbook in docs/monitoring.md.
groups:
- name: dynomite-recording
  rules:
  - record: instance:dynomite_requests:rate1m
    expr: rate(dynomite_client_requests_total[1m])
  - record: instance:dynomite_request_errors:ratio_rate5m
    expr: rate(dynomite_request_errors_total[5m]) / (rate(dynomite_client_requests_total[5m]) > 0)
  - record: instance_class:dynomite_latency_seconds:p99_rate5m
    expr: histogram_quantile(0.99, sum by (instance, class, le) (rate(dynomite_latency_seconds_bucket[5m])))
  - record: instance_peer:dynomite_peers_latency_seconds:p99_rate5m
    expr: histogram_quantile(0.99, sum by (instance, peer, le) (rate(dynomite_peers_latency_seconds_bucket[5m])))
  - record: instance:dynomite_datastore_latency_seconds:p99_rate5m
    expr: histogram_quantile(0.99, sum by (instance, le) (rate(dynomite_datastore_latency_seconds_bucket[5m])))
  # Only where the fast path is on.
  - record: instance:dynomite_kernel_requests:ratio_rate5m
    expr: |
      rate(dynomite_kernel_verdicts_total{reason="routed"}[5m])
        / ignoring(reason) (rate(dynomite_client_requests_total[5m]) > 0)

- name: dynomite-alerts
  rules:
  - alert: DynomiteDown
    expr: up{job="dynomite"} == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} does not answer at its stats port"
      runbook_url: docs/monitoring.md#dynomitedown
  - alert: DynomiteDatastoreAway
    expr: dynomite_datastore_up == 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} cannot connect to its datastore"
      runbook_url: docs/monitoring.md#dynomitedatastoreaway
  - alert: DynomiteDatastoreSlow
    # A percentile misses a datastore that stalls, because its clients send few requests meanwhile.
    expr: |
      rate(dynomite_datastore_timeouts_total[5m]) > 0 or dynomite_datastore_silent > 0
        or rate(dynomite_datastore_slow_seconds_total[2m]) > 0.5
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "The datastore of {{ $labels.instance }} does not answer in time"
      runbook_url: docs/monitoring.md#dynomitedatastoreslow
  - alert: DynomiteDatastoreMemory
    expr: |
      dynomite_datastore_memory_bytes / (dynomite_datastore_memory_max_bytes > 0) > 0.85
        unless dynomite_datastore_evicts == 1
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "The datastore of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its maxmemory"
      runbook_url: docs/monitoring.md#dynomitedatastorememory
  - alert: DynomitePeerUnreachable
    expr: dynomite_peers_reachable == 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has no link to {{ $labels.peer }}"
      runbook_url: docs/monitoring.md#dynomitepeerunreachable
  - alert: DynomiteQuorumFailing
    expr: rate(dynomite_quorum_requests_total{result="failed"}[5m]) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "Requests at {{ $labels.instance }} fail because too few replicas answer or agree"
      runbook_url: docs/monitoring.md#dynomitequorumfailing
  - alert: DynomiteWritesMissed
    expr: sum by (instance, peer) (increase(dynomite_peers_missed_writes_total[10m])) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.peer }} misses writes that {{ $labels.instance }} sent to all replicas"
      runbook_url: docs/monitoring.md#dynomitewritesmissed
  - alert: DynomiteReplicaBehind
    expr: max by (peer) (dynomite_log_lag_seconds or dynomite_hints_oldest_seconds) > 30
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.peer }} has been behind the other replicas for {{ $value | humanizeDuration }}"
      runbook_url: docs/monitoring.md#dynomitereplicabehind
  - alert: DynomiteLogStalled
    expr: |
      min by (instance) (dynomite_log_ready * dynomite_log_has_leader * (1 - dynomite_log_full)) == 0
        unless on (instance) dynomite_log_rebuilding * dynomite_log_copy_rate > 0
        unless on (instance) dynomite_log_has_leader * (1 - dynomite_log_full) * dynomite_log_copy_remaining_seconds > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The log of {{ $labels.instance }} is not ready, has no leader, or is full"
      runbook_url: docs/monitoring.md#dynomitelogstalled
  - alert: DynomiteLogFilling
    expr: dynomite_log_backlog_ratio > 0.5 or dynomite_log_reduced_ratio > 0.5
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "The log of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its room for a replica that is behind"
      runbook_url: docs/monitoring.md#dynomitelogfilling
  - alert: DynomiteWritesWillFail
    expr: dynomite_log_full_in_seconds > 0 < 86400
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The writes that another datacenter lacks will fill the disk of {{ $labels.instance }} in {{ $value | humanizeDuration }}"
      runbook_url: docs/monitoring.md#dynomitewriteswillfail
  - alert: DynomiteCheckpointFails
    expr: dynomite_log_checkpoint_failed == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} cannot take or reload its checkpoint"
      runbook_url: docs/monitoring.md#dynomitecheckpointfails
  - alert: DynomiteLogOverflowed
    expr: dynomite_log_overflowed == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "The log of {{ $labels.instance }} has dropped entries that a replica lacks"
      runbook_url: docs/monitoring.md#dynomitelogoverflowed
  - alert: DynomiteKeysInDoubt
    expr: dynomite_log_keys_in_doubt > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has {{ $value }} keys that wait for a copy from another replica"
      runbook_url: docs/monitoring.md#dynomitekeysindoubt
  - alert: DynomiteWritesLost
    expr: dynomite_log_lost_entries > 0
    labels: {severity: critical}
    annotations:
      summary: "Writes to the keys of {{ $labels.instance }} are lost"
      runbook_url: docs/monitoring.md#dynomitewriteslost
  - alert: DynomiteCheckFails
    expr: max by (node) (dynomite_check_findings{level="problem"}) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "dynomite admin check finds a problem with {{ $labels.node }}"
      runbook_url: docs/monitoring.md#dynomitecheckfails
  - alert: DynomiteCertificateExpires
    expr: dynomite_certificates_expiry_timestamp_seconds - time() < 30 * 86400
    labels: {severity: warning}
    annotations:
      summary: "The {{ $labels.file }} in {{ $labels.option }} of {{ $labels.instance }} expires within 30 days, or has expired"
      runbook_url: docs/monitoring.md#dynomitecertificateexpires
  - alert: DynomiteOverloaded
    # Requests that are refused because the datastore is down are no overload.
    expr: |
      sum by (instance, reason) (rate(dynomite_requests_refused_total{reason=~"busy|datastore_busy|peer_busy"}[5m])) > 0
        unless on (instance) min_over_time(dynomite_datastore_up[5m]) == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} refuses requests: {{ $labels.reason }}"
      runbook_url: docs/monitoring.md#dynomiteoverloaded
  - alert: DynomiteConnectionsRefused
    expr: rate(dynomite_connections_refused_total{reason="client_limit"}[5m]) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has as many clients as it may have"
      runbook_url: docs/monitoring.md#dynomiteconnectionsrefused
  - alert: DynomiteLatencyHigh
    expr: instance_class:dynomite_latency_seconds:p99_rate5m{class!="blocking"} > 0.1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "1 % of {{ $labels.class }} requests at {{ $labels.instance }} take {{ $value | humanizeDuration }} or longer"
      runbook_url: docs/monitoring.md#dynomitelatencyhigh
  - alert: DynomiteDescriptorsRunOut
    expr: process_open_fds{job="dynomite"} / process_max_fds > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} has opened {{ $value | humanizePercentage }} of the files that it may open"
      runbook_url: docs/monitoring.md#dynomitedescriptorsrunout
  - alert: DynomiteRestarts
    expr: changes(process_start_time_seconds{job="dynomite"}[1h]) > 2
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} started {{ $value }} times within an hour"
      runbook_url: docs/monitoring.md#dynomiterestarts
  - alert: DynomiteVersionsDiffer
    expr: count(count by (version) (dynomite_build_info)) > 1
    for: 1d
    labels: {severity: info}
    annotations:
      summary: "The nodes run {{ $value }} versions"
      runbook_url: docs/monitoring.md#dynomiteversionsdiffer
