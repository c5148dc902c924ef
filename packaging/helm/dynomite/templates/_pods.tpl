{{/* The parts that the pods of nodes and of Jobs share. */}}

{{- define "dynomite.pod" -}}
enableServiceLinks: false
{{- with .Values.podSecurityContext }}
securityContext: {{ toJson . }}
{{- end }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with $value }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "dynomite.image" -}}
image: {{ .Values.image | required "the value `image` is missing: add --set image=REGISTRY/dynomite:TAG" | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{- define "dynomite.restricted" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{- define "dynomite.mounts" -}}
- {name: release, mountPath: /etc/dynomite/release, readOnly: true}
- {name: auth, mountPath: /etc/dynomite/auth, readOnly: true}
- {name: tls, mountPath: /etc/dynomite/tls, readOnly: true}
{{- end -}}

{{- define "dynomite.volumes" -}}
- name: release
  configMap: {name: {{ include "dynomite.name" . }}}
- name: auth
  secret: {secretName: {{ include "dynomite.authSecret" . | quote }}, defaultMode: 0440}
- name: tls
  secret: {secretName: {{ include "dynomite.tlsSecret" . | quote }}, defaultMode: 0440}
{{- end -}}

{{/* Takes a value `storage`. */}}
{{- define "dynomite.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end -}}
