# A demonstration. For production use the Helm chart in packaging/helm/dynomite: see docs/kubernetes.md.
#
# Three nodes in Kubernetes, each a rack with a full copy of the data, which find each other through a headless service. A pod
# that comes back without data gets it from the others. Data that must survive the end of all three needs volumes for /data of
# Redis (volumeClaimTemplates).
# Build the image (packaging/container/Containerfile), push it where your cluster finds it, and put that name where it says
# `image: dynomite:0.4.0`.
apiVersion: v1
kind: Service
metadata:
  name: dynomite
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: dynomite}
  ports:
  - {name: peer, port: 8101}
  - {name: redis, port: 8102}
  - {name: stats, port: 22222}
---
# Clients connect to dynomite-clients:8102. Unlike the service above, it leads only to nodes that are ready: not to one that is
# still being filled, or that drains.
apiVersion: v1
kind: Service
metadata:
  name: dynomite-clients
spec:
  selector: {app: dynomite}
  ports:
  - {name: redis, port: 8102}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: dynomite
data:
  # One file for each pod, with the pod's name. They differ in rack and tokens alone.
  dynomite-0.yml: |
    dyn_o_mite:
      datacenter: dc1
      rack: rack0
      tokens: 0
      listen: 0.0.0.0:8102
      dyn_listen: 0.0.0.0:8101
      stats_listen: 0.0.0.0:22222
      servers: [127.0.0.1:6379:1]
      dyn_seed_provider: dns_provider
      enable_gossip: true
      gos_interval: 5000
      fill_empty_datastore: true
      drain_seconds: 10
      state_directory: /var/lib/dynomite
  dynomite-1.yml: |
    dyn_o_mite:
      datacenter: dc1
      rack: rack1
      tokens: 0
      listen: 0.0.0.0:8102
      dyn_listen: 0.0.0.0:8101
      stats_listen: 0.0.0.0:22222
      servers: [127.0.0.1:6379:1]
      dyn_seed_provider: dns_provider
      enable_gossip: true
      gos_interval: 5000
      fill_empty_datastore: true
      drain_seconds: 10
      state_directory: /var/lib/dynomite
  dynomite-2.yml: |
    dyn_o_mite:
      datacenter: dc1
      rack: rack2
      tokens: 0
      listen: 0.0.0.0:8102
      dyn_listen: 0.0.0.0:8101
      stats_listen: 0.0.0.0:22222
      servers: [127.0.0.1:6379:1]
      dyn_seed_provider: dns_provider
      enable_gossip: true
      gos_interval: 5000
      fill_empty_datastore: true
      drain_seconds: 10
      state_directory: /var/lib/dynomite
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dynomite
spec:
  serviceName: dynomite
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: dynomite}
  template:
    metadata:
      labels: {app: dynomite}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "22222"}
    spec:
      # Longer than drain_seconds.
      terminationGracePeriodSeconds: 60
      # A machine that fails takes one copy of the data with it, not two.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {app: dynomite}}
      containers:
      - name: dynomite
        image: dynomite:0.4.0
        command: [dynomite, -c, /etc/dynomite/$(POD_NAME).yml]
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        # What the node calls itself when it talks to others: the name that DNS has for it.
        - {name: EC2_PUBLIC_HOSTNAME, value: $(POD_NAME).dynomite.$(POD_NAMESPACE).svc.cluster.local}
        # The service's port `peer`: its records have the pods' own names, which stay when a pod gets another address.
        - {name: DYNOMITE_DNS_TYPE, value: SRV}
        - {name: DYNOMITE_DNS_NAME, value: _peer._tcp.dynomite}
        ports:
        - {name: peer, containerPort: 8101}
        - {name: redis, containerPort: 8102}
        - {name: stats, containerPort: 22222}
        readinessProbe:
          httpGet: {path: /readyz, port: stats}
        livenessProbe:
          httpGet: {path: /healthz, port: stats}
        # The node is not ready any more, serves on for drain_seconds, answers what was asked, and ends. The SIGTERM that follows
        # the hook does not shorten that. (With --wait the hook would be killed when the container ends, and count as failed.)
        lifecycle:
          preStop:
            exec: {command: [dynomite, admin, drain]}
        # The fast path would need the capabilities BPF, NET_ADMIN and PERFMON, and the host's cgroups.
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: conf, mountPath: /etc/dynomite}
        - {name: state, mountPath: /var/lib/dynomite}
        workingDir: /var/lib/dynomite
      - name: redis
        image: redis:7
        args: [--bind, 127.0.0.1]
        # The node needs its datastore while it drains.
        lifecycle:
          preStop:
            exec: {command: [sh, -c, "while redis-cli -p 8102 ping; do sleep 1; done"]}
      volumes:
      - name: conf
        configMap: {name: dynomite}
      - name: state
        emptyDir: {}
---
# One node at a time may be down for maintenance: a quorum of three needs two.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dynomite
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dynomite}
