# docs/kubernetes.md describes the chart. Only `image` must be given.

# The image of the nodes with its tag, such as registry.example.com/dynomite:0.4.0.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

global:
  # The registry of each image whose name has none.
  imageRegistry: ""
  # The storage class of each volume that has no className.
  storageClass: ""

# The beginning of all objects' names. The default is the release's name, followed by -dynomite unless it has that word.
fullnameOverride: ""
clusterDomain: cluster.local

# Each rack holds one copy of all keys, and has a zone of its own.
racks: 3
# The keys are divided among the nodes of a rack. An upgrade that changes this number moves them.
nodesPerRack: 1
# store: every read sees the last write, and no key is evicted.
# cache: a node's own rack answers reads, and the datastores evict keys and save nothing.
workload: store

# These three values connect releases as datacenters of one cluster. The first two cannot change after the installation.
datacenter: dc1
# The default is NAME.NAMESPACE, with the name of the clients' Service.
clusterName: ""
# Hosts of nodes in other datacenters. A release with seeds joins their cluster, and never begins a new one.
seeds: []

# Further options of conf/reference.yml for all nodes, such as `timeout: 2s`.
options: {}
# A node that stops serves on for so long, while the Service sends new clients elsewhere.
drainSeconds: 10
# The time for that drain, and for the datastore's last write to its disk.
terminationGracePeriodSeconds: 120
# The kernel serves reads at dc_one. The node then runs as root with the host's cgroups, which needs the level `privileged`.
fastPath: false

# The node gets one worker thread for each requested CPU.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}
# The volume for the replication log, which takes at most half of it. A store also keeps its checkpoints there, and needs about
# three times the size of its RDB file.
storage:
  size: 16Gi
  className: ""

datastore:
  # valkey or redis, which must match the image.
  kind: valkey
  # The default is valkey/valkey:9.1 or redis:8.8.
  image: ""
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}
  # maxmemory is this part of the memory limit. The rest is for buffers, and for the pages that a save copies.
  maxmemoryPercent: 60
  storage:
    size: 8Gi
    className: ""
  # Further lines of the datastore's configuration.
  config: ""
  # Mounts of extraVolumes in the datastore's container, for example for modules.
  extraVolumeMounts: []

auth:
  # The password of clients. The default is a random one.
  password: ""
  # A second password that the nodes accept. A new value of `password` must have been this one first.
  nextPassword: ""
  # A Secret of your own instead of the generated one, and its two keys.
  existingSecret: ""
  passwordKey: password
  adminTokenKey: admin-token
  # Further users with their ACL rules, such as `app: "on #SHA256 ~app:* +@all -@dangerous"`. A change restarts the pods.
  users: {}
  # A Secret whose key users.acl is an ACL file, instead of `users`.
  existingUsersSecret: ""

# The links between nodes always use TLS. By default the chart generates a CA and a certificate for ten years.
tls:
  # A Secret with the keys tls.crt and tls.key of the CA that signs the certificate, instead of a new CA.
  caSecret: ""
  # A Secret with the keys tls.crt, tls.key and ca.crt, for the name *.NAME-nodes.NAMESPACE.svc.CLUSTERDOMAIN.
  existingSecret: ""
  certManager:
    enabled: false
    # An issuer that provides ca.crt. The default is an issuer of this release.
    issuerRef: {}

clientTls:
  # A Secret with the keys tls.crt and tls.key. It gives the Service a second port, at which clients connect with TLS.
  existingSecret: ""
  port: 6380

placement:
  # The label of the machines that fail together.
  topologyKey: topology.kubernetes.io/zone
  # The zone of each rack, in order. By default the scheduler chooses them.
  zones: []
  # false lets racks share a zone or a machine, whose failure then stops the cluster. Use that only for a trial.
  enforce: true
# These rules apply in addition to those of `placement`. The pods of Jobs get only nodeAffinity.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

# Further volumes of the pods, and their mounts in the node's container.
extraVolumes: []
extraVolumeMounts: []

service:
  type: ClusterIP
  port: 6379
  annotations: {}

# Each list has the entries of a rule's `from`.
networkPolicy:
  enabled: false
  # The client ports. The default is every pod of the namespace. The clients of a load balancer need an ipBlock.
  clients: [{podSelector: {}}]
  # The stats port, for Prometheus.
  monitoring: []
  # The peer port and the stats port, for the nodes and Jobs of other datacenters.
  datacenters: []

monitoring:
  # The first two need the Prometheus Operator.
  serviceMonitor: false
  alerts: false
  # A ConfigMap for the sidecar of Grafana's chart.
  dashboard: false
  # The labels by which Prometheus selects the ServiceMonitor and the alerts.
  labels: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  keep: 7
  storage:
    size: 50Gi
    className: ""
  # A claim of your own, instead of a new volume.
  existingClaim: ""
  # The backup that a Job from the CronJob NAME-restore reads. The default is the newest one.
  restoreFrom: ""
  # That Job restores only the keys that the cluster lacks.
  restoreMissing: false

# The pods of the upgrade's hook, and of a backup. They must end, so keep a service mesh's sidecar out of them.
jobAnnotations: {}
jobResources:
  requests: {cpu: 50m, memory: 128Mi}
  limits: {memory: 256Mi}
