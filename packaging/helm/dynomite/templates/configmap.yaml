apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "dynomite.metadata" (list . "") | nindent 2 }}
data:
  layout.json: |
    {{- include "dynomite.layout" . | nindent 4 }}
  dynomite.yml: |
    {{- include "dynomite.configuration" . | nindent 4 }}
  datastore.conf: |
    {{- include "dynomite.datastoreConfiguration" . | trim | nindent 4 }}
