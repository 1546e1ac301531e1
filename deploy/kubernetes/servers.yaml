# `make generate` generates this file from the Helm chart, with chart/production.yaml and chart/shared-pods.yaml.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: jobserver
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: jobserver}
---
# The servers and the Service that clients connect to, such as http://jobserver:8090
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
  labels: {app.kubernetes.io/name: jobserver}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: jobserver}
  ports:
    - {name: api, port: 8090, targetPort: api}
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
      annotations:
        # Servers read their configuration only at startup, so a change must replace the pods.
        checksum/settings: "093cfcb625855456"
        prometheus.io/scrape: "true"
        prometheus.io/port: "8090"
        prometheus.io/scheme: http
    spec:
      # Stopping takes up to server.stop_grace, plus 30 s for requests in progress.
      terminationGracePeriodSeconds: 150
      serviceAccountName: jobserver
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: jobserver
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway     # nodes may have no zone, and a zone may be down
          labelSelector:
            matchLabels: {app.kubernetes.io/name: jobserver}
      containers:
        - name: server
          image: &image "jobserver:0.6.0"
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [jobserver-task]
          env:
            - {name: JOBSERVER_CONFIG, value: /etc/jobserver/cluster.yaml}
            - {name: IMAGE, value: *image}      # for executors
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_UID                     # for drills
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: JOBSERVER_ZONE              # Kubernetes 1.35 and later copy this label from the node
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: SERVER_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ADVERTISE, value: "http://$(SERVER_ID).jobserver-peers:8090"}
          # Delays SIGTERM until the Service has stopped sending new connections to this pod.
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
          ports:
            - {name: api, containerPort: 8090}
            - {name: thrift, containerPort: 10000}
            - {name: connect, containerPort: 15002}
          # No probe uses /healthz, which fails on all servers during a database outage. Clients would get refused
          # connections instead of a 503.
          startupProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTP}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTP}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6
          livenessProbe:
            tcpSocket: {port: api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            limits:
              memory: 8Gi
            requests:
              cpu: "2"
              memory: 8Gi
          volumeMounts:
            - {name: settings, mountPath: /etc/jobserver, readOnly: true}
            - {name: data, mountPath: /var/lib/jobserver}
      volumes:
        - name: settings
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: jobserver}
              - secret: {name: "jobserver"}
  volumeClaimTemplates:               # keeps the drivers' logs when a pod is replaced
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
