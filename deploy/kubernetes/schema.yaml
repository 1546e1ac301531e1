# `make generate` generates this file from the Helm chart, with chart/production.yaml and chart/shared-pods.yaml.
# Creates or upgrades the database schema. Run it before deploying a release that changes the schema.
apiVersion: batch/v1
kind: Job
metadata:
  name: jobserver-schema
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 600        # a Job is immutable, so the next release must create a new one
  template:
    metadata:
      labels: {app.kubernetes.io/name: jobserver-schema}
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: upgrade
          image: "jobserver:0.6.0"
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [jobserver, db, upgrade, --config, /etc/jobserver/cluster.yaml]
          env:                        # the configuration requires these, although no server runs here
            - {name: SERVER_ID, value: schema}
            - {name: ADVERTISE, value: "http://schema:8090"}
            - {name: POD_NAMESPACE, value: unused}
            - {name: IMAGE, value: unused}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: settings, mountPath: /etc/jobserver, readOnly: true}
      volumes:
        - name: settings
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: jobserver}
              - secret: {name: "jobserver"}
