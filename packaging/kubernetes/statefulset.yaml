# A cluster of three members, for programs that run in Kubernetes. The certificates come from certificates.yaml, or from
# secrets of the same names. docs/kubernetes.md explains how the cluster grows.
apiVersion: v1
kind: Namespace
metadata:
  name: kvorum
---
# What a member reads when it starts for the first time. Members that have data ignore it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvorum-bootstrap
  namespace: kvorum
data:
  state: new
  members: >-
    kvorum-0=https://kvorum-0.members.kvorum.svc:2380,kvorum-1=https://kvorum-1.members.kvorum.svc:2380,kvorum-2=https://kvorum-2.members.kvorum.svc:2380
---
# The members' own names. They need them before they are ready: only together can they become ready.
apiVersion: v1
kind: Service
metadata:
  name: members
  namespace: kvorum
  labels:
    app.kubernetes.io/name: kvorum
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvorum
  ports:
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
# What clients use: https://kvorum.kvorum.svc:2379 leads to a member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: kvorum
  namespace: kvorum
spec:
  selector:
    app.kubernetes.io/name: kvorum
  ports:
    - {name: client, port: 2379}
---
# Nodes are drained one after another, and only while all members are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
  namespace: kvorum
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kvorum
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  namespace: kvorum
spec:
  serviceName: members
  replicas: 3
  # The first members must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: kvorum
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvorum
    spec:
      # A stopping member hands over leadership, and completes what it has begun.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvorum
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvorum
      containers:
        - name: kvorum
          image: kvorum:VERSION
          command:
            - kvorum
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/kvorum/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).members.kvorum.svc:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).members.kvorum.svc:2380
            - --initial-cluster=$(BOOTSTRAP_MEMBERS)
            - --initial-cluster-state=$(BOOTSTRAP_STATE)
            - --cert-file=/etc/kvorum/member/tls.crt
            - --key-file=/etc/kvorum/member/tls.key
            - --trusted-ca-file=/etc/kvorum/member/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/kvorum/member/tls.crt
            - --peer-key-file=/etc/kvorum/member/tls.key
            - --peer-trusted-ca-file=/etc/kvorum/member/ca.crt
            - --peer-client-cert-auth
            - --peer-cert-allowed-cn=kvorum-member
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --auto-compaction-mode=periodic
            - --auto-compaction-retention=1h
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: BOOTSTRAP_MEMBERS
              valueFrom:
                configMapKeyRef: {name: kvorum-bootstrap, key: members}
            - name: BOOTSTRAP_STATE
              valueFrom:
                configMapKeyRef: {name: kvorum-bootstrap, key: state}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member is not ready without a leader, but restarting it would not help: only /livez restarts it. That page also
          # answers while the member reads or receives a large database.
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 2
          resources:
            requests:
              cpu: 200m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: certificate, mountPath: /etc/kvorum/member, readOnly: true}
            - {name: temporary, mountPath: /tmp}
      volumes:
        - name: certificate
          secret:
            secretName: kvorum-member
            defaultMode: 0440
        - name: temporary
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests:
            # The default quota is 2 GiB. A defragmentation and a new member need further copies of the database.
            storage: 10Gi
