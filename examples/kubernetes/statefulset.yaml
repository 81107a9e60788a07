# A key-value service of three pods, or more if you scale it. docs/operations/scaling.md#kubernetes says how to operate it.
apiVersion: v1
kind: Service
metadata:
  name: kv
  labels: {app: kv}
spec:
  # Gives each pod a name, kv-0.kv and so on, even before it is ready: to become ready, pods must find each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kv}
  ports:
    - {name: raft, port: 7400}
---
apiVersion: v1
kind: Service
metadata:
  name: kv-http
  labels: {app: kv}
spec:
  # For clients: it sends requests only to pods that are ready.
  selector: {app: kv}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  # Drains take one pod at a time, so a majority of three remains. Rolling updates ignore this budget.
  maxUnavailable: 1
  selector:
    matchLabels: {app: kv}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
  labels: {app: kv}
spec:
  serviceName: kv
  replicas: 3
  # Start all pods at once: the first three become ready only when they have founded the cluster together.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # A new pod has a new IP address, but DNS may return the old one for 30 s. Until then, it may miss the next new pod.
  minReadySeconds: 30
  # Volumes outlive their pods: you may have to scale to 0, for example to recover from a lost quorum.
  persistentVolumeClaimRetentionPolicy:
    whenScaled: Retain
    whenDeleted: Retain
  selector:
    matchLabels: {app: kv}
  template:
    metadata:
      labels: {app: kv}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9400", prometheus.io/path: /metrics}
    spec:
      # The drain's timeout, and 30 s for pending requests and for closing. Raise both if groups take longer to move.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      # Spread the pods, so that a machine that fails stops only one.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: kv}
      containers:
        - name: kv
          image: registry.example/kv:1
          # With the pod's securityContext, this meets the level "restricted". The root file system is also read-only.
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # Empty, unless your Kubernetes copies this label from machines to their pods.
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: CLUSTER, value: kv}
            # The first BOOTSTRAP_EXPECT of the seeds form the cluster. Change neither when you scale the set.
            - {name: SEEDS, value: "kv-0.kv:7400,kv-1.kv:7400,kv-2.kv:7400"}
            - {name: BOOTSTRAP_EXPECT, value: "3"}
            # Change this to "true" once the pods have been ready: then pods on empty volumes never found a second cluster.
            - {name: JOIN_ONLY, value: "false"}
            # A name, because the pod's IP address changes with each restart.
            - {name: ADVERTISE, value: "$(POD_NAME).kv:7400"}
            # The IP address, because the name may not be published yet. With IPv6: "[$(POD_IP)]:7400".
            - {name: LISTEN, value: "$(POD_IP):7400"}
            - {name: HTTP_PORT, value: "8080"}
            # Metrics and the dashboard. This includes 127.0.0.1, to which `kubectl port-forward` connects.
            - {name: ADMIN_LISTEN, value: "0.0.0.0:9400"}
            - {name: DATA_DIR, value: /data/raft}
          ports:
            - {name: raft, containerPort: 7400}
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 9400}
          # Ready: there is a leader, and this pod has caught up, also in its groups. A rolling update waits for this.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # Alive: the process answers. It does not ask for a quorum, or a lost quorum would restart the remaining pods.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # The Service still sends requests for a moment after the pod has begun to terminate.
            # Then other pods take this pod's votes, and its copies of groups. A failure shows as FailedPreStopHook.
            # It waits while the other pods cannot reach each other: evictions ignore minReadySeconds.
            # The drain dials the pod's name, because a TLS certificate does not contain its IP address.
            preStop:
              exec:
                command: [sh, -c, 'sleep 3; aioraft drain --node "$ADVERTISE" --cluster "$CLUSTER" --timeout 270']
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            # For the temporary files of `aioraft inspect`.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {sizeLimit: 16Mi}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Never lets two pods write to one volume. ReadWriteOnce is safe, too: a node locks its directory.
        accessModes: [ReadWriteOncePod]
        resources:
          requests: {storage: 10Gi}
