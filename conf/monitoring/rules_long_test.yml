# Alerts that take a day to fire. At the interval of rules_test.yml their test would be slow.
rule_files: [rules.yml]
evaluation_interval: 30m
tests:
- interval: 15s
  input_series:
  - series: 'dynomite_build_info{instance="a",version="0.1.0"}'
    values: '1x6000'
  - series: 'dynomite_build_info{instance="b",version="0.2.0"}'
    values: '1x6000'
  alert_rule_test:
  - {eval_time: 20h, alertname: DynomiteVersionsDiffer, exp_alerts: []}
  - eval_time: 25h
    alertname: DynomiteVersionsDiffer
    exp_alerts:
    - exp_labels: {severity: info}
      exp_annotations:
        summary: The nodes run 2 versions
        runbook_url: docs/monitoring.md#dynomiteversionsdiffer
