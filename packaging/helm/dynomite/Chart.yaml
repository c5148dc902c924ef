apiVersion: v2
name: dynomite
description: Valkey or Redis, sharded and replicated across zones, behind one Service
type: application
version: 0.4.0
appVersion: 0.4.0
# The chart needs sidecar containers and the traffic distribution of Services.
kubeVersion: ">=1.31.0-0"
keywords: [valkey, redis, replication, sharding]
