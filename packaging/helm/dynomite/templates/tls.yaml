{{- $name := include "dynomite.name" . }}
{{- $tls := .Values.tls }}
{{- $hosts := printf "*.%s" (include "dynomite.domain" .) }}
{{- if and $tls.existingSecret (or $tls.caSecret $tls.certManager.enabled) }}
{{- fail "tls.existingSecret excludes tls.caSecret and tls.certManager" }}
{{- end }}
{{- if and .Values.seeds (not (or $tls.existingSecret $tls.caSecret $tls.certManager.issuerRef)) .Release.IsInstall }}
{{- fail "a release that joins by seeds needs the cluster's CA: set tls.caSecret, tls.existingSecret or tls.certManager.issuerRef" }}
{{- end }}

{{- if $tls.certManager.enabled }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "dynomite.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "dynomite.tlsSecret" . }}
  dnsNames: [{{ quote $hosts }}]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA}
  duration: 2160h
  # `dynomite admin check` reports a certificate that expires within 30 days.
  renewBefore: 1080h
  issuerRef: {{ $tls.certManager.issuerRef | default (dict "name" $name) | toJson }}
{{- if not $tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "dynomite.metadata" (list . "") | nindent 2 }}
spec:
  ca: {secretName: {{ $tls.caSecret | default (print $name "-issued-ca") | quote }}}
{{- if not $tls.caSecret }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "dynomite.metadata" (list . "-ca") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }} CA
  secretName: {{ $name }}-issued-ca
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  duration: 87600h
  issuerRef: {name: {{ $name }}-root}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "dynomite.metadata" (list . "-root") | nindent 2 }}
spec:
  selfSigned: {}
{{- end }}
{{- end }}

{{- else if not $tls.existingSecret }}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace ($tls.caSecret | default (print $name "-ca"))).data }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- with $tls.caSecret }}{{ fail (printf "tls.caSecret: the namespace has no Secret %s" .) }}{{ end }}
{{- $ca = genCA (print $name " CA") 3650 }}
{{- end }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "dynomite.tlsSecret" .)).data | default dict }}
{{- if or (ne (get $data "ca.crt") (b64enc $ca.Cert)) (ne (get $data "hosts") (b64enc $hosts)) }}
{{- $own := genSignedCert $name nil (list $hosts) 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) "hosts" (b64enc $hosts) }}
{{- end }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "dynomite.metadata" (list . "-tls") | nindent 2 }}
data: {{ toJson $data }}
{{- if not $tls.caSecret }}
---
# No pod mounts this Secret. It signs the certificates of later datacenters.
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "dynomite.metadata" (list . "-ca") | nindent 2 }}
  # It stays when tls.caSecret begins to name it, as in a change to cert-manager.
  annotations: {helm.sh/resource-policy: keep}
data: {{ dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key) | toJson }}
{{- end }}
{{- end }}
