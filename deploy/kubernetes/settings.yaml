# The configuration of all servers. Change the addresses of ZooKeeper, the database and the checkpoint store.
apiVersion: v1
kind: ConfigMap
metadata:
  name: jobserver
data:
  cluster.yaml: |
    server:
      id: "${SERVER_ID}"
      host: 0.0.0.0
      port: 8090
      thrift_port: 10000
      connect_port: 15002
      advertise: "${ADVERTISE}"
      dir: /var/lib/jobserver
      on_stop: drain                  # drivers stop with their pod
      log_format: json
    cluster:
      name: shop
      secret_file: /etc/jobserver/secret
    access:
      users_file: /etc/jobserver/users.yaml
    zookeeper:
      hosts: zk1:2181,zk2:2181,zk3:2181
    database:
      url: mysql://db:3306/jobserver
      user: jobserver
      password_file: /etc/jobserver/database-password
    checkpoint:
      root: hdfs://namenode:8020/jobserver
    ha:
      standby: hot
    memory:
      job_limit: 2GiB                 # Kubernetes kills the whole container if it runs out of memory
    contexts:
      defaults: {memory-per-node: 2g} # the heap of each executor
    driver:
      master: k8s://https://kubernetes.default.svc
      spark_conf:
        spark.kubernetes.namespace: "${POD_NAMESPACE}"
        spark.kubernetes.container.image: "${IMAGE}"
        spark.kubernetes.executor.podTemplateFile: /etc/jobserver/executor.yaml
        # The server's pod owns its executors, so Kubernetes deletes them with it.
        spark.kubernetes.driver.pod.name: "${SERVER_ID}"
        spark.executor.instances: 2   # for each driver, including standbys
        spark.executor.cores: 2
        spark.executor.memoryOverhead: 1g   # for Python workers
  # The template for executor pods. Spark adds the image, the resources and the argument `executor`.
  executor.yaml: |
    apiVersion: v1
    kind: Pod
    metadata:
      labels: {app.kubernetes.io/name: jobserver-executor}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      containers:
        - name: executor
          command: [jobserver]
