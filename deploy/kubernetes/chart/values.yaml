# The defaults. Start from production.yaml or trial.yaml; docs/operations/kubernetes.md explains both.

# The image of servers, drivers and executors, as built by `make image`.
image: jobserver:0.6.0
imagePullSecrets: []

# An existing Secret with the keys `secret`, `database-password` and `users.yaml`. Servers see all its keys in /etc/jobserver.
secretName: jobserver

# Runs `jobserver db upgrade` in a Job with each installation and upgrade.
migrateSchema: true

# The server configuration (docs/reference/settings.md). zookeeper.hosts, database.url and checkpoint.root are required.
settings:
  database: {user: jobserver}
  ha: {standby: hot, takeover_timeout: 3m}
  memory: {job_limit: 2GiB}             # Kubernetes kills the whole container if it runs out of memory
  contexts:
    creation_timeout: 3m
    defaults: {memory-per-node: 2g}     # the heap of each executor
  driver:
    start_timeout: 3m                   # includes scheduling the pod and pulling the image
    spark_conf:
      spark.executor.instances: 2       # for each driver, including standbys
      spark.executor.cores: 2
      spark.executor.memoryOverhead: 1g # for Python workers

servers:
  replicas: 3
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 2Gi}
  storage: 20Gi                         # only if drivers.ownPods is false
  annotations: {}

drivers:
  # If false, drivers run inside the servers' pods, and restart with them. See shared-pods.yaml.
  ownPods: true
  # The CPU request of a driver's pod. Its memory follows from the context's settings.
  cpu: "1"
  # An existing namespace for drivers and executors, so that jobs cannot reach the servers' Secret. If empty, the release's.
  namespace: ""
  # Each team can have an existing service account, and additions to `pods`, for its drivers and executors. For example:
  #   sales: {serviceAccount: sales, pods: {nodeSelector: {pool: sales}}}
  teams: {}

# Gives each domain a namespace and a service account; see docs/operations/kubernetes.md. A domain's `pods` replaces the keys of `pods`
# below. It never inherits `env`, `volumes` or `volumeMounts`. For example:
#   sales: {teams: [sales], namespace: sales, serviceAccount: {annotations: {}}, pods: {env: []}}
isolation:
  default: ""
  domains: {}

# Added to the pods of servers, drivers and executors. Jobs can read everything that is listed here.
pods:
  env: []
  volumes: []
  volumeMounts: []
  affinity: {}
  nodeSelector: {}
  tolerations: []

# Added to the service accounts of servers and drivers, for example to give them a cloud identity.
serviceAccount:
  annotations: {}

# The StorageClass of all volumes. If empty, the cluster's default is used.
storageClass: ""

tls:
  # An existing Secret with the keys tls.crt, tls.key and ca.crt, as cert-manager creates it. If empty, TLS is disabled.
  secretName: ""

# Exposes the HTTP port if `host` is set.
ingress:
  host: ""
  className: ""
  annotations: {}
  tlsSecretName: ""

networkPolicy:
  enabled: true
  # The NetworkPolicy peers that may connect to the servers from other namespaces. If empty, anyone may.
  clients: []

# A ServiceMonitor and the alert rules, for the Prometheus Operator.
monitoring:
  enabled: false
  labels: {}

# Starts ZooKeeper and MariaDB, and generates the Secret. Use trial.yaml, which also has the matching settings.
trial:
  enabled: false
  databaseImage: docker.io/library/mariadb:10.11
  storage: 5Gi
