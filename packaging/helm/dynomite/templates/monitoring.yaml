{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "dynomite.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The alerts expect the job `dynomite`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {dynomite/node-of: {{ include "dynomite.name" . }}}
  endpoints:
  - port: stats
    interval: 15s
    # A pod keeps its name when it gets another address.
    relabelings:
    - {action: replace, sourceLabels: [__meta_kubernetes_pod_name, __meta_kubernetes_namespace], separator: ".", targetLabel: instance}
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "dynomite.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/rules.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "dynomite.metadata" (list . "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  dynomite.json: {{ .Files.Get "files/grafana.json" | toJson }}
{{- end }}
