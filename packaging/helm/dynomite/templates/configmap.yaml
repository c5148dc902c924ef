# Another number of nodes restarts no pod, so the layout is the only file that is not a part of the pods' templates.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "dynomite.metadata" (list . "-layout") | nindent 2 }}
data:
  layout.json: |
    {{- include "dynomite.layout" . | nindent 4 }}
