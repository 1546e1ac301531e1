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
  replicas: {{ .Values.servers.replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: jobserver}
  template:
    metadata:
      labels: {app.kubernetes.io/name: jobserver}
      annotations:
        # Servers read their configuration only at startup, so a change must replace the pods.
        checksum/settings: {{ include (print .Template.BasePath "/settings.yaml") . | sha256sum | trunc 16 | quote }}
        {{- if not .Values.monitoring.enabled }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "8090"
        prometheus.io/scheme: {{ include "jobserver.scheme" . }}
        {{- end }}
        {{- with .Values.servers.annotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Stopping takes up to server.stop_grace, plus 30 s for requests in progress.
      terminationGracePeriodSeconds: 150
      serviceAccountName: jobserver
      {{- include "jobserver.pod" . | nindent 6 }}
      affinity:
        {{- include "jobserver.serverAffinity" . | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway     # nodes may have no zone, and a zone may be down
          labelSelector:
            matchLabels: {app.kubernetes.io/name: jobserver}
      {{- if .Values.trial.enabled }}
      initContainers:
        - name: users                 # Helm cannot compute the password hash
          image: {{ quote .Values.image }}
          {{- include "jobserver.container" . | nindent 10 }}
          command: [sh, -c, "jobserver config user admin --permission '*' </etc/jobserver/admin-password >users.yaml"]
          resources: {{ toJson .Values.servers.resources }}
          volumeMounts:
            - {name: settings, mountPath: /etc/jobserver, readOnly: true}
            - {name: data, mountPath: /var/lib/jobserver}
      {{- end }}
      containers:
        - name: server
          image: &image {{ quote .Values.image }}
          {{- include "jobserver.container" . | nindent 10 }}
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
            {{- if .Values.tls.secretName }}
            - {name: ADVERTISE, value: "https://$(SERVER_ID).jobserver-peers.$(POD_NAMESPACE).svc:8090"}
            {{- else }}
            - {name: ADVERTISE, value: "http://$(SERVER_ID).jobserver-peers:8090"}
            {{- end }}
            {{- include "jobserver.items" .Values.pods.env | indent 12 }}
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
            httpGet: {path: /readyz, port: api, scheme: {{ include "jobserver.scheme" . | upper }}}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: {{ include "jobserver.scheme" . | upper }}}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6
          livenessProbe:
            tcpSocket: {port: api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            {{- toYaml .Values.servers.resources | nindent 12 }}
          volumeMounts:
            - {name: settings, mountPath: /etc/jobserver, readOnly: true}
            - {name: data, mountPath: /var/lib/jobserver}
            {{- include "jobserver.items" .Values.pods.volumeMounts | indent 12 }}
      volumes:
        {{- include "jobserver.settingsVolume" . | nindent 8 }}
        {{- include "jobserver.items" .Values.pods.volumes | indent 8 }}
  {{- if .Values.drivers.ownPods }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:               # keeps the drivers' logs when a pod is replaced
    - metadata: {name: data}
      spec:
        {{- include "jobserver.claim" (dict "size" .Values.servers.storage "class" .Values.storageClass) | nindent 8 }}
  {{- end }}
