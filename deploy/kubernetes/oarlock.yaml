# A cluster of three servers. An empty volume joins the cluster by itself. To bootstrap it, run found.sh once.
# The servers need the Secret oarlock-secret, or certificates. docs/operate/kubernetes.md has the procedures.
apiVersion: v1
kind: ConfigMap
metadata:
  name: oarlock
  labels: {app: oarlock}
data:
  # docs/reference/settings.md lists all settings. For certificates, remove each "#tls ", and use port 4502 in "join".
  cluster.toml: |
    [cluster]
    # id = "required for certificates and for a restore"

    [pod]
    volume = "/data"
    address = "{name}.oarlock:4501"
    listen = "0.0.0.0:4501"
    join = "oarlock-ready:4501"
    #tls client_address = "{name}.oarlock:4502"

    [log]
    repair = true

    [metrics]
    listen = "0.0.0.0:7190"

    [tls]
    #tls certificate = "/etc/oarlock-tls/tls.crt"
    #tls key = "/etc/oarlock-tls/tls.key"
    #tls authorities = "/etc/oarlock-tls/ca.crt"
---
apiVersion: v1
kind: Service
metadata:
  name: oarlock # names every server: oarlock-0.oarlock
  labels: {app: oarlock}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # servers have to find each other before they are ready
  selector: {app: oarlock}
  ports:
    - {name: servers, port: 4501}
    - {name: clients, port: 4502} # only with certificates
    - {name: metrics, port: 7190}
---
apiVersion: v1
kind: Service
metadata:
  name: oarlock-ready # for clients, and for new servers
  labels: {app: oarlock}
spec:
  selector: {app: oarlock}
  ports:
    - {name: servers, port: 4501}
    - {name: clients, port: 4502} # only with certificates
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: oarlock
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: oarlock}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: oarlock
spec:
  podSelector:
    matchLabels: {app: oarlock}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 4501}, {port: 4502}]
      from:
        - podSelector:
            matchLabels: {app: oarlock}
        - podSelector:
            matchLabels: {oarlock-client: "true"}
    - ports: [{port: 7190}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: oarlock
  labels: {app: oarlock}
spec:
  serviceName: oarlock
  replicas: 3
  podManagementPolicy: Parallel # a server may need the others to become ready; updates still go one by one
  selector:
    matchLabels: {app: oarlock}
  template:
    metadata:
      labels: {app: oarlock}
    spec:
      terminationGracePeriodSeconds: 30 # a leader first transfers leadership
      shareProcessNamespace: true # as process 1, a program without a handler would ignore SIGTERM
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app: oarlock}
      containers:
        - name: oarlock
          image: oarlock:latest # built with deploy/container/Containerfile, or your application; name a version
          env:
            - name: OARLOCK_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: OARLOCK_SECRET
              valueFrom:
                secretKeyRef: {name: oarlock-secret, key: secret, optional: true} # certificates can replace it
          ports:
            - {name: servers, containerPort: 4501}
            - {name: clients, containerPort: 4502}
            - {name: metrics, containerPort: 7190}
          # There is no liveness probe: a failed server exits by itself, and killing a slow server only adds a log replay.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: scratch, mountPath: /tmp}
            - {name: settings, mountPath: /etc/oarlock, readOnly: true}
            - {name: tls, mountPath: /etc/oarlock-tls, readOnly: true}
      volumes:
        - name: scratch
          emptyDir: {}
        - name: settings
          configMap: {name: oarlock}
        - name: tls
          secret: {secretName: oarlock-tls, optional: true, defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
