{{/* Names and labels. */}}

{{- define "dynomite.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-dynomite" .Release.Name) (contains "dynomite" .Release.Name)) -}}
{{- /* The name of a CronJob may have 52 characters. */ -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,43}$" $name) -}}
{{- fail (printf "the name %s must begin with a letter, and have no dot and at most 44 characters: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "dynomite.domain" -}}
{{ include "dynomite.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "dynomite.clusterName" -}}
{{ .Values.clusterName | default (printf "%s.%s" (include "dynomite.name" .) .Release.Namespace) }}
{{- end -}}

{{- define "dynomite.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "dynomite.name" .)) }}
{{- end -}}

{{- define "dynomite.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-%s" (include "dynomite.name" .) (ternary "issued" "tls" .Values.tls.certManager.enabled)) }}
{{- end -}}

{{- define "dynomite.datastoreImage" -}}
{{ .Values.datastore.image | default (get (dict "valkey" "valkey/valkey:9.1" "redis" "redis:8.8") .Values.datastore.kind) | list . | include "dynomite.inRegistry" }}
{{- end -}}

{{/* Takes the context and an image. */}}
{{- define "dynomite.inRegistry" -}}
{{- $registry := ((first .).Values.global).imageRegistry -}}
{{- if and $registry (not (regexMatch "^(localhost|[^/]*[.:][^/]*)/" (last .))) }}{{ trimSuffix "/" $registry }}/{{ end }}{{ last . }}
{{- end -}}

{{/* The name follows the content, so a pod has the users of its template. It is empty without users. */}}
{{- define "dynomite.usersSecret" -}}
{{- with .Values.auth.users -}}
{{ include "dynomite.name" $ }}-users-{{ toJson . | sha256sum | trunc 8 }}
{{- else -}}
{{ .Values.auth.existingUsersSecret | default "" }}
{{- end -}}
{{- end -}}

{{/* The names of the racks, as a JSON list. */}}
{{- define "dynomite.racks" -}}
{{- $racks := list -}}
{{- range until (int .Values.racks) }}{{ $racks = append $racks (printf "rack%d" (add1 .)) }}{{ end -}}
{{- toJson $racks -}}
{{- end -}}

{{/* The hook compares this with the StatefulSets' annotation, to learn whether Helm has applied the upgrade. */}}
{{- define "dynomite.revision" -}}
{{ list .Chart.Version .Release.Revision (omit .Values "auth") (omit .Values.auth "password" "nextPassword") | toJson | sha256sum | trunc 16 }}
{{- end -}}

{{/* The labels of all pods, also of those of Jobs. */}}
{{- define "dynomite.podLabels" -}}
app.kubernetes.io/name: dynomite
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Takes the context, and the end of the name. Further labels may follow. */}}
{{- define "dynomite.metadata" -}}
{{- $ := first . -}}
name: {{ include "dynomite.name" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "dynomite.podLabels" $ | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version | replace "+" "_" }}
{{- end -}}
