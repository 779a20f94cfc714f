# Three hosts that form their cluster by themselves. docs/cluster.md has the commands that create
# the Secret `ringway`, and says what the nodes need.

# Gives each pod its name.
apiVersion: v1
kind: Service
metadata:
  name: ringway-hosts
spec:
  clusterIP: None
  # No pod is ready before the pods have found each other.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: ringway }
  ports:
    - { name: cluster, port: 7310 }
    - { name: clients, port: 7311 }
---
# For clients: leads to the pods that have a majority.
apiVersion: v1
kind: Service
metadata:
  name: ringway
spec:
  selector: { app.kubernetes.io/name: ringway }
  ports:
    - { name: clients, port: 7311 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringway
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: ringway }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringway
spec:
  serviceName: ringway-hosts
  replicas: 3
  # An ordered start would wait for the first pod, which is not ready without the others.
  podManagementPolicy: Parallel
  # A pod is ready when it has its data. After this time it leads its partitions again.
  minReadySeconds: 30
  updateStrategy: { type: RollingUpdate }
  selector:
    matchLabels: { app.kubernetes.io/name: ringway }
  template:
    metadata:
      labels: { app.kubernetes.io/name: ringway }
    spec:
      automountServiceAccountToken: false
      # The variables for the Services would begin with RINGWAY_, like the settings.
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: ringway }
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # A new volume and the files of the Secret belong to root otherwise.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        # It forbids io_uring, so the hosts use epoll. docs/cluster.md says how to allow it.
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: ringway
          # The image of the Dockerfile, in your registry.
          image: registry.example.com/ringway:0.2.0
          args:
            - serve
            - --data=/data
            - --listen=0.0.0.0:7311
            - --shards=2
            # The pod shares the CPUs of its node.
            - --pin-shards=false
            # Until the Service has learnt that the pod ends, it still sends connections there.
            - --stop-delay=5s
            # The pod's own name need not resolve yet, since it listens on all addresses.
            - --cluster-listen=0.0.0.0:7310
            - --advertise=$(POD_NAME).ringway-hosts
            - --cluster-hosts=ringway-0.ringway-hosts,ringway-1.ringway-hosts,ringway-2.ringway-hosts
            - --cluster-secret-file=/etc/ringway/cluster.secret
            - --token-file=/etc/ringway/token
            - --cert=/etc/ringway/server.pem
            - --key=/etc/ringway/server-key.pem
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
          ports:
            - { name: cluster, containerPort: 7310 }
            - { name: clients, containerPort: 7311 }
          readinessProbe:
            httpGet: { path: /readyz, port: clients, scheme: HTTPS }
            periodSeconds: 5
            # Requests wait for up to 5 s during an election.
            timeoutSeconds: 7
          # Requests of HTTP can wait for the leader, whose trouble must not restart the others.
          livenessProbe:
            tcpSocket: { port: cluster }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            # A limit on CPU time would pause the shards and the heartbeats.
            requests: { cpu: "2", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: backup, mountPath: /backup }
            - { name: secrets, mountPath: /etc/ringway, readOnly: true }
      volumes:
        # Room for the copy that `ringway data backup` makes, on the disk of the node.
        - { name: backup, emptyDir: {} }
        - name: secrets
          # 288 is 0440: the group of fsGroup may read.
          secret: { secretName: ringway, defaultMode: 288 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
