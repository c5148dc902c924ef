{{- if and .Values.auth.existingSecret (or .Values.auth.password .Values.auth.nextPassword) }}
{{- fail "auth.existingSecret excludes auth.password and auth.nextPassword" }}
{{- end }}
{{- if and .Values.seeds (not (and .Values.auth.existingSecret .Values.clusterName)) .Release.IsInstall }}
{{- fail "a release that joins by seeds needs the cluster's clusterName, and its credentials in auth.existingSecret" }}
{{- end }}
{{- if not .Values.auth.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "dynomite.authSecret" .)).data | default dict }}
{{- $accepted := $old.password | default "" | b64dec | splitList "\nnext: " | compact }}
{{- $password := .Values.auth.password | default (first $accepted) | default (randAlphaNum 32) }}
{{- if and $accepted (not (has $password $accepted)) }}
{{- fail "the nodes do not accept auth.password yet: give it as auth.nextPassword in an upgrade of its own first" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "dynomite.metadata" (list . "-auth") | nindent 2 }}
data:
  password: {{ list $password .Values.auth.nextPassword | compact | uniq | join "\nnext: " | b64enc | quote }}
  admin-token: {{ get $old "admin-token" | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
