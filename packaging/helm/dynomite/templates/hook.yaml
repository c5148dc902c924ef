{{- $name := include "dynomite.name" . -}}
{{- /* Argo CD also runs the Job before an installation, so it must create the Job's account first. */ -}}
{{- $beforeJob := dict "argocd.argoproj.io/hook" "PreSync" "argocd.argoproj.io/sync-wave" "-1" -}}
{{- $options := include "dynomite.configuration" . -}}
# Before an upgrade this Job checks the new values, and moves the keys off the pods that the upgrade deletes. After the upgrade
# it waits for new pods, restarts outdated ones one at a time, and rebalances the racks.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "dynomite.metadata" (list . "-apply") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,post-upgrade,pre-rollback,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
    # PostSync would wait for ready pods, and only this Job replaces the pod of a bad upgrade.
    argocd.argoproj.io/hook: PreSync,Sync
spec:
  ttlSecondsAfterFinished: 86400
  # Kubernetes repeats a run that was interrupted, but none that has refused the upgrade.
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes: {operator: In, values: [1]}
  template:
    metadata:
      labels:
        {{- merge (include "dynomite.podLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      # Before the upgrade the ConfigMap still has the old layout.
      annotations:
        dynomite/layout: {{ include "dynomite.layout" . | quote }}
        dynomite/options: {{ quote $options }}
        {{- with .Values.jobAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "dynomite.jobPod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-apply
      restartPolicy: Never
      containers:
      - name: apply
        {{- include "dynomite.image" . | nindent 8 }}
        command: [dynomite, pod, apply, {{ include "dynomite.revision" . | quote }}, --maxmemory={{ include "dynomite.maxmemory" . }}]
        resources: {{ toJson .Values.jobResources }}
        {{- include "dynomite.restricted" . | nindent 8 }}
        volumeMounts:
        - {name: release, mountPath: /etc/dynomite/release, readOnly: true}
        - {name: auth, mountPath: /etc/dynomite/auth, readOnly: true}
      volumes:
      - name: release
        downwardAPI:
          items:
          - {path: layout.json, fieldRef: {fieldPath: "metadata.annotations['dynomite/layout']"}}
          - {path: dynomite.yml, fieldRef: {fieldPath: "metadata.annotations['dynomite/options']"}}
      - name: auth
        secret: {secretName: {{ include "dynomite.authSecret" . | quote }}, defaultMode: 0440, optional: true}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "dynomite.metadata" (list . "-apply") | nindent 2 }}
  annotations: {{ toJson $beforeJob }}
---
{{- $pods := list }}
{{- range $rack := include "dynomite.racks" . | fromJsonArray }}
{{- range until (int $.Values.nodesPerRack) }}{{ $pods = append $pods (printf "%s-%s-%d" $name $rack .) }}{{ end }}
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "dynomite.metadata" (list . "-apply") | nindent 2 }}
  annotations: {{ toJson $beforeJob }}
rules:
- {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
- {apiGroups: [""], resources: [pods], verbs: [list]}
- {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }}}
- {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "dynomite.metadata" (list . "-apply") | nindent 2 }}
  annotations: {{ toJson $beforeJob }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-apply}
subjects:
- {kind: ServiceAccount, name: {{ $name }}-apply, namespace: {{ quote .Release.Namespace }}}
