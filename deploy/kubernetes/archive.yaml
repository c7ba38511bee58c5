# Keeps full backups and the log between them, for the cluster of oarlock.yaml. It works for every application.
# Put the claim on storage that does not fail together with the servers' volumes, or use S3: see docs/operate/backup.md#start-an-archive.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: oarlock-archive
  labels: {app: oarlock-archive}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: oarlock-archive
  labels: {app: oarlock-archive}
spec:
  replicas: 1
  strategy: {type: Recreate} # only one node can mount the claim
  selector:
    matchLabels: {app: oarlock-archive}
  template:
    metadata:
      labels: {app: oarlock-archive, oarlock-client: "true"}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: archive
          image: oarlock:latest # built with deploy/container/Containerfile; name a version
          # A restored cluster has a new id, and so gets a new directory.
          command: [oarlock, archive, /etc/oarlock/cluster.toml, "/archive/{cluster}", --retention, 168h]
          env:
            - {name: OARLOCK_NAME, value: oarlock-0} # the addresses of the servers are derived from this name
            - name: OARLOCK_SECRET
              valueFrom:
                secretKeyRef: {name: oarlock-secret, key: secret, optional: true} # certificates can replace it
          envFrom:
            - secretRef: {name: oarlock-s3, optional: true} # the AWS_ variables, for a destination s3://BUCKET/{cluster}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: archive, mountPath: /archive}
            - {name: scratch, mountPath: /tmp}
            - {name: settings, mountPath: /etc/oarlock, readOnly: true}
            - {name: tls, mountPath: /etc/oarlock-tls, readOnly: true}
      volumes:
        - name: archive
          persistentVolumeClaim: {claimName: oarlock-archive}
        - name: scratch
          emptyDir: {}
        - name: settings
          configMap: {name: oarlock}
        - name: tls
          secret: {secretName: oarlock-tls, optional: true, defaultMode: 288} # 0440
