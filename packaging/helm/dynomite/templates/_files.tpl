{{/* The files that `dynomite pod` reads. */}}

{{/* Converts a Kubernetes quantity to a number, which is rounded up. */}}
{{- define "dynomite.quantity" -}}
{{- $text := toString . -}}
{{- $number := regexFind "^[0-9]*\\.?[0-9]+(e\\+?[0-9]+)?" $text -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := get $units (trimPrefix $number $text) -}}
{{- if not (and $number $unit) }}{{ fail (printf "%q is no quantity, such as 500m or 2Gi" $text) }}{{ end -}}
{{- mulf $number $unit | ceil | int64 -}}
{{- end -}}

{{- define "dynomite.maxmemory" -}}
{{- $resources := .Values.datastore.resources -}}
{{- $memory := ($resources.limits).memory | default ($resources.requests).memory | required "datastore.resources needs a limit of memory" -}}
{{- $bytes := include "dynomite.quantity" $memory | int64 -}}
{{- if lt $bytes 16777216 }}{{ fail (printf "the datastore's memory of %v is below 16Mi" $memory) }}{{ end -}}
{{- div (mul $bytes .Values.datastore.maxmemoryPercent) 100 -}}
{{- end -}}

{{/* An upgrade only warns of this, because an operator may have enlarged the claims. */}}
{{- define "dynomite.smallVolume" -}}
{{- $volume := include "dynomite.quantity" .Values.datastore.storage.size | int64 -}}
{{- if and (eq .Values.workload "store") (lt $volume (mul 3 (include "dynomite.maxmemory" .))) -}}
datastore.storage.size must be three times the datastore's maxmemory, for its AOF and a rewrite of that
{{- end -}}
{{- end -}}

{{- define "dynomite.layout" -}}
{{- $layout := pick .Values "datacenter" "nodesPerRack" "seeds" -}}
{{- dict "name" (include "dynomite.name" .) "domain" (include "dynomite.domain" .) "racks" (include "dynomite.racks" . | fromJsonArray) | merge $layout | toJson -}}
{{- end -}}

{{/* The options that the rest of the chart depends on. */}}
{{- define "dynomite.fixedOptions" -}}
cluster_name: {{ include "dynomite.clusterName" . | quote }}
listen: 0.0.0.0:8102
dyn_listen: 0.0.0.0:8101
stats_listen: 0.0.0.0:22222
sentinel_listen: 0.0.0.0:26379
servers: ["127.0.0.1:6379:1"]
data_store: 0
replication: log
enable_gossip: true
fill_empty_datastore: true
dyn_seed_provider: file_provider
dyn_seed_file: /var/lib/dynomite/conf/seeds
state_directory: /var/lib/dynomite
drain_seconds: {{ int .Values.drainSeconds }}
{{- if .Values.auth.existingSecret }}
requirepass_file: /etc/dynomite/auth/{{ .Values.auth.passwordKey | default "password" }}
admin_token_file: /etc/dynomite/auth/{{ .Values.auth.adminTokenKey | default "admin-token" }}
{{- else }}
requirepass_file: /etc/dynomite/auth/accepted-passwords
admin_token_file: /etc/dynomite/auth/admin-token
{{- end }}
{{- if include "dynomite.usersSecret" . }}
acl_file: /etc/dynomite/users/users.acl
{{- end }}
{{- if (.Values.clientTls).existingSecret }}
tls_listen: 0.0.0.0:8104
{{- end }}
secure_server_option: all
peer_tls: {certificate: /etc/dynomite/tls/tls.crt, key: /etc/dynomite/tls/tls.key, ca: /etc/dynomite/tls/ca.crt}
{{- end -}}

{{- define "dynomite.defaultOptions" -}}
hash_tag: "{}"
read_consistency: {{ ternary "dc_quorum" "dc_one" (eq .Values.workload "store") }}
write_consistency: dc_quorum
strict_script_keys: true
{{- if not (hasKey .Values.options "database") }}
databases: 15
{{- end }}
{{- if (.Values.clientTls).existingSecret }}
client_tls: {certificate: /etc/dynomite/client-tls/tls.crt, key: /etc/dynomite/client-tls/tls.key}
{{- end }}
workers: {{ (.Values.resources.requests).cpu | default (.Values.resources.limits).cpu | default 1 | include "dynomite.quantity" | max 1 }}
kernel: {mode: {{ ternary "auto" "off" .Values.fastPath | quote }}}
{{- /* The fast path mounts the host's cgroups, which hides the container's limit from the node. */}}
{{- if and .Values.fastPath (.Values.resources.limits).memory }}
memory_bytes_max: {{ include "dynomite.quantity" .Values.resources.limits.memory | quote }}
{{- end }}
{{- end -}}

{{/* Each pod appends its datacenter, rack, tokens and name, and the defaults that depend on the age of its cluster. */}}
{{- define "dynomite.configuration" -}}
{{- $fixed := include "dynomite.fixedOptions" . | fromYaml -}}
{{- range concat (keys $fixed) (list "datacenter" "rack" "tokens" "advertise" "dyn_seeds" "join_after" "replaces" "requirepass" "admin_token" "hints_directory") -}}
{{- if hasKey $.Values.options . }}{{ fail (printf "options.%s cannot be set, because the chart chooses it" .) }}{{ end -}}
{{- end -}}
{{- dict "dyn_o_mite" (mergeOverwrite (include "dynomite.defaultOptions" . | fromYaml) (deepCopy .Values.options) $fixed) | toYaml -}}
{{- end -}}

{{- define "dynomite.datastoreConfiguration" -}}
{{- with regexFind "(?im)^\\s*(bind|port|dir|requirepass|maxmemory|replicaof|slaveof|daemonize)\\s" .Values.datastore.config -}}
{{- fail (printf "datastore.config cannot set %s, because the chart chooses it" (trim .)) -}}
{{- end -}}
bind 127.0.0.1
port 6379
dir /data
maxmemory {{ include "dynomite.maxmemory" . }}
save ""
{{- if eq .Values.workload "store" }}
maxmemory-policy noeviction
appendonly yes
repl-diskless-sync-delay 0
repl-backlog-ttl 1
{{- else }}
maxmemory-policy allkeys-lru
{{- end }}
{{ .Values.datastore.config }}
{{- end -}}
