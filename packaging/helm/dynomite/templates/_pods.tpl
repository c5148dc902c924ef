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

{{- define "dynomite.jobPod" -}}
{{ include "dynomite.pod" . }}
{{- with (.Values.affinity).nodeAffinity }}
affinity: {nodeAffinity: {{ toJson . }}}
{{- end }}
{{- end -}}

{{- define "dynomite.image" -}}
image: {{ .Values.image | required "the value `image` is missing: add --set image=REGISTRY/dynomite:TAG" | list . | include "dynomite.inRegistry" | quote }}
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

{{/* The volume `release` reads these annotations. So a pod's files match its limits, even if Kubernetes has refused a part of an upgrade. */}}
{{- define "dynomite.files" -}}
dynomite/options: |-
  {{- include "dynomite.configuration" . | nindent 2 }}
dynomite/datastore: |-
  {{- include "dynomite.datastoreConfiguration" . | trim | nindent 2 }}
{{- end -}}

{{- define "dynomite.volumes" -}}
- name: release
  projected:
    sources:
    - configMap: {name: {{ include "dynomite.name" . }}-layout}
    - downwardAPI:
        items:
        - {path: dynomite.yml, fieldRef: {apiVersion: v1, fieldPath: "metadata.annotations['dynomite/options']"}}
        - {path: datastore.conf, fieldRef: {apiVersion: v1, fieldPath: "metadata.annotations['dynomite/datastore']"}}
- name: auth
  secret: {secretName: {{ include "dynomite.authSecret" . | quote }}, defaultMode: 0440}
- name: tls
  secret: {secretName: {{ include "dynomite.tlsSecret" . | quote }}, defaultMode: 0440}
{{- end -}}

{{/* Takes the context, and a value `storage`. */}}
{{- define "dynomite.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ (last .).size }}}}
{{- with (last .).className | default ((first .).Values.global).storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end -}}
