# Three servers and the Service that clients connect to, such as http://jobserver:8090
apiVersion: v1
kind: Service
metadata:
  name: jobserver
spec:
  selector: {app.kubernetes.io/name: jobserver}
  ports:
    - {name: api, port: 8090, targetPort: api}
    - {name: thrift, port: 10000, targetPort: thrift}
    - {name: connect, port: 15002, targetPort: connect}
---
# Gives each server its own DNS name. Servers and executors must reach a pod before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: jobserver-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: jobserver}
  ports:
    - {name: api, port: 8090, targetPort: api}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: jobserver
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: jobserver}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: jobserver
spec:
  serviceName: jobserver-peers
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: jobserver}
  template:
    metadata:
      labels: {app.kubernetes.io/name: jobserver}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8090"}
    spec:
      # SIGTERM starts a drain, which takes up to server.stop_grace, plus 30 s for requests in progress
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor     # otherwise an empty control plane node would keep a pod pending
          labelSelector:
            matchLabels: {app.kubernetes.io/name: jobserver}
      serviceAccountName: jobserver   # see executors.yaml
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: server
          image: &image jobserver:0.2.0
          command: [jobserver-task]
          env:
            - {name: JOBSERVER_CONFIG, value: /etc/jobserver/cluster.yaml}
            - {name: IMAGE, value: *image}      # for executors
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: SERVER_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ADVERTISE, value: "http://$(SERVER_ID).jobserver-peers:8090"}
          ports:
            - {name: api, containerPort: 8090}
            - {name: thrift, containerPort: 10000}
            - {name: connect, containerPort: 15002}
          # No probe uses /healthz, which fails on all servers during a database outage. Clients would get refused
          # connections instead of a 503, and restarts would kill the drivers.
          startupProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6
          livenessProbe:
            tcpSocket: {port: api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:                  # 1.5 GiB for each driver, including standbys, plus 1 GiB
            requests: {cpu: "2", memory: 8Gi}
            limits: {memory: 8Gi}   # the server derives memory.budget from this limit
          volumeMounts:
            - {name: settings, mountPath: /etc/jobserver, readOnly: true}
            - {name: data, mountPath: /var/lib/jobserver}
      volumes:
        - name: settings
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: jobserver}    # cluster.yaml, executor.yaml
              - secret: {name: jobserver}       # secret, database-password, users.yaml
  volumeClaimTemplates:               # keeps the drivers' logs when a pod is replaced
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
