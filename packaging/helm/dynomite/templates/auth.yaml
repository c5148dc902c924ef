{{- if and .Values.auth.existingSecret .Values.auth.password }}
{{- fail "give either auth.password or auth.existingSecret" }}
{{- end }}
{{- if and .Values.seeds (not (and .Values.auth.existingSecret .Values.clusterName)) .Release.IsInstall }}
{{- fail "a release that joins by seeds needs the cluster's clusterName, and its credentials in auth.existingSecret" }}
{{- end }}
{{- if not .Values.auth.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "dynomite.authSecret" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "dynomite.metadata" (list . "-auth") | nindent 2 }}
data:
  password: {{ b64enc .Values.auth.password | default $old.password | default (randAlphaNum 32 | b64enc) | quote }}
  admin-token: {{ get $old "admin-token" | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
