# docs/kubernetes/setup.md is the manual for these values.

# The number of brokers. Change it with `helm upgrade`, which drains brokers before it removes them.
replicas: 3

quorum:
  # Pods that bootstrap the cluster: 1, 3 or 5. Also the lowest valid `replicas`. Fixed at installation.
  bootstrapVoters: 3
  # New brokers become voters until the quorum has this many.
  maxVoters: 5

# Controller-only nodes, which take all votes from the brokers. quorum.maxVoters then has no effect.
dedicatedVoters:
  # 0, 3 or 5. Change it with `helm upgrade`, which moves the votes.
  replicas: 0
  storage:
    # Defaults to 10Gi.
    size: ""
    # Defaults to the brokers' class.
    storageClassName: ""
  # Defaults to 500m CPU and 2Gi.
  resources: {}
  # These two default to the brokers' values.
  nodeSelector: {}
  tolerations: []
  # By default the voters avoid each other's Kubernetes nodes and zones.
  affinity: {}
  topologySpreadConstraints: []

image:
  # No image is published. Build one, push it to your registry and name it here.
  repository: ottla
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

fullnameOverride: ""
clusterDomain: cluster.local

clusterSecret:
  # A Secret with the key `cluster.secret`, from `ottla cert secret`. If empty, the chart generates one.
  existingSecret: ""

storage:
  # Log volumes per broker, each with its own journal. docs/kubernetes/production.md shows how to add one.
  volumes: 1
  # Of each log volume.
  size: 100Gi
  # Empty selects the cluster's default class.
  storageClassName: ""
  metadata:
    # If set, as to 10Gi, each broker has a separate volume for its metadata. Fixed at installation.
    size: ""
    # Defaults to the class above.
    storageClassName: ""

# The object store of tiered storage and restores.
objectStore:
  # ottla.remote.url, such as s3://BUCKET/PREFIX?region=REGION. Empty means no store.
  url: ""
  # ottla.remote.credentials: config (the Secret below), environment, instance or none.
  credentials: config
  accessKey:
    # With `config`: a Secret with the key `access.key`, and for S3 also `access.key.id`.
    existingSecret: ""
  encryptionKey:
    # A Secret with the key `encryption.key`. A store requires it. The chart generates
    # none, because a restore needs a copy from outside Kubernetes.
    existingSecret: ""
  # Keeps pod 0 from bootstrapping on an empty volume, until you have restored the cluster in it.
  awaitRestore: false

serviceAccount:
  # Of the brokers' account, such as those of a cloud's workload identity.
  annotations: {}

# The node derives its memory bounds from the memory limit, which also covers the page cache.
resources:
  requests:
    cpu: "1"
    memory: 4Gi
  limits:
    memory: 4Gi

rack:
  # Sets broker.rack to the zone of the pod's Kubernetes node. With auto, a pod without a zone starts
  # with a warning; with true, it exits. false sets no rack.
  enabled: auto
  # Lets a consumer with client.rack fetch from a follower in its zone.
  followerFetching: true
  label: topology.kubernetes.io/zone
  # An image with sh and kubectl, which reads the label from the Node. If empty, the label is read
  # from the pod, which needs the PodTopologyLabelsAdmission feature.
  lookupImage: ""

tls:
  # Encrypts the client listeners and the operator API.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # A key of that Secret with both the private key and the chain. It replaces tls.key and tls.crt.
  keystoreKey: ""
  # Client certificates: none, requested or required. They must be signed by ca.crt.
  clientAuth: none

sasl:
  # Requires clients to log in. auto means true, but stops the upgrade of a release without SASL, whose
  # clients it would lock out. With false, anyone who can reach the pods may do everything.
  enabled: auto
  # The chart's own commands log in with the first one, which must be SCRAM or PLAIN.
  mechanisms: [SCRAM-SHA-512, SCRAM-SHA-256]
  # Enforces ACLs.
  authorizer: true
  superuser:
    name: admin
    # A Secret with the key `password`. If empty, the chart generates one.
    existingSecret: ""

# A second listener, with one Service per pod. In host and annotations, {id} stands for the node id.
external:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # The advertised host, such as kafka-{id}.example.com. With NodePort it defaults to the node's IP address.
  host: ""
  # The port of each load balancer.
  port: 9094
  # With NodePort, broker N gets this port plus N.
  firstNodePort: 31090
  annotations: {}
  # No effect with NodePort.
  loadBalancerSourceRanges: []
  # Permits this listener without SASL or required client certificates.
  allowUnauthenticated: false
  # Cluster or Local, which keeps the clients' addresses and saves a hop. Empty leaves it to Kubernetes.
  externalTrafficPolicy: ""
  # One more Service of the same type, which leads to any ready broker.
  bootstrap:
    enabled: false
    annotations: {}
    # With NodePort. 0 selects the port below firstNodePort.
    nodePort: 0

# Restricts incoming traffic. The release's pods always reach each other, and the external listener stays open.
networkPolicy:
  enabled: false
  # NetworkPolicy peers that may use Kafka, the Schema Registry, Connect and SQL. By default, this namespace.
  clients:
    - podSelector: {}
  # Those that may use the operator API, the console and the nodes' metrics.
  operators:
    - podSelector: {}

registry:
  # Serves the Schema Registry on port 8081.
  enabled: false

# ottla-connect workers, as a Deployment with a Service on port 8083. Enabling them restarts the brokers.
connect:
  enabled: false
  replicas: 2
  resources:
    requests:
      cpu: 250m
      memory: 256Mi
    limits:
      memory: 1Gi
  secretKey:
    # A Secret with the key `secret.key`, which encrypts the secrets in connector configs. If empty,
    # the chart generates one.
    existingSecret: ""
  login:
    # With SASL: a Secret with the keys `username` and `password`. If empty, workers use the superuser.
    existingSecret: ""
  tokenKey:
    # With SASL: a Secret with the key `token.key`, for the brokers' delegation.token.secret.key. If
    # empty, the chart generates one, unless the top-level extraConfig has that key. It also serves `sql`.
    existingSecret: ""
  # An existing account, such as one with a cloud identity for the S3 sink.
  serviceAccountName: ""
  # Any other worker keys, such as `ottla.connect.allowed.hosts`. They override the chart's defaults.
  extraConfig: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}

# ottla-sql servers, as a Deployment with a Service on port 8088. Enabling them restarts the brokers.
sql:
  enabled: false
  replicas: 2
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      # It includes the processes of ad-hoc queries, each of which may use 1.25Gi.
      memory: 2Gi
  # The limit of a pod's local state. A new pod restores its state from the cluster.
  stateSize: 10Gi
  secretKey:
    # A Secret with the key `secret.key`, which signs the catalog. If empty, the chart generates one.
    existingSecret: ""
  login:
    # With SASL: a Secret with the keys `username` and `password`. If empty, servers use the superuser.
    existingSecret: ""
  # Any other server keys, such as `ksql.service.id`. They override the chart's defaults.
  extraConfig: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}

metrics:
  # Serves /metrics without credentials on a secured cluster.
  anonymous: false
  serviceMonitor:
    # Needs the Prometheus Operator.
    enabled: false
    interval: 30s
    labels: {}
    # A Secret with the keys `username` and `password`, for a secured cluster.
    basicAuthSecret: ""
    # Also scrapes Kafka's metric names, as the job `kafka-broker`.
    kafka:
      # Any of strimzi, confluent and exporter. Empty disables this scrape.
      names: []
      # The labels that your dashboards select, such as `strimzi_io_cluster`, `env` or another `job`.
      targetLabels: {}
      metricRelabelings: []
  prometheusRule:
    # The text of a rule file, as from `--set-file metrics.prometheusRule.rules=alerts.yml`. Needs the Prometheus Operator.
    rules: ""
    labels: {}
    # The address of the manual's site. It gives each alert with a `runbook` annotation a `runbook_url`.
    manualUrl: ""

# Any other node keys, such as `log.retention.hours: 72`. They override the chart's defaults.
extraConfig: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

startup:
  # How long a restarted broker may hold up a rolling restart while its replicas catch up.
  catchUpSeconds: 600

readiness:
  # The route of a broker's readiness probe. /servingz keeps brokers in the Services while the quorum is
  # lost, and /readyz does not. Empty selects /servingz.
  route: ""

scaling:
  # Rate limit per node for a drain, such as 50MiB. Empty means no limit.
  throttle: ""
  # A drain fails after this long without progress.
  stallTimeout: 10m
  # How long to wait for pods to join or stop after an upgrade.
  waitSeconds: 600
  # Resources of the hook Jobs and of the rack lookup.
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
    limits:
      memory: 256Mi

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# soft prefers one broker per Kubernetes node; hard requires it. `affinity` replaces both.
antiAffinity: soft
affinity: {}
# Defaults to an even spread over zones, where possible.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
terminationGracePeriodSeconds: 120

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
