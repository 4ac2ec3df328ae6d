# /etc/kubernetes/manifests/etcd.yaml of a control plane node, as kubeadm writes it, with Kvorum's image. Replace NODE_NAME and
# NODE_ADDRESS, or use etcd+json.yaml beside this file, with which kubeadm does everything by itself.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  labels:
    component: etcd
    tier: control-plane
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://NODE_ADDRESS:2379
spec:
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: etcd
      # kubeadm's data folder belongs to root, so this variant of the image runs as root.
      image: kvorum:VERSION-root
      imagePullPolicy: IfNotPresent
      command:
        - kvorum
        - --name=NODE_NAME
        - --data-dir=/var/lib/etcd
        - --listen-client-urls=https://127.0.0.1:2379,https://NODE_ADDRESS:2379
        - --advertise-client-urls=https://NODE_ADDRESS:2379
        - --listen-peer-urls=https://NODE_ADDRESS:2380
        - --initial-advertise-peer-urls=https://NODE_ADDRESS:2380
        - --initial-cluster=NODE_NAME=https://NODE_ADDRESS:2380
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --client-cert-auth=true
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --peer-client-cert-auth=true
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --feature-gates=InitialCorruptCheck=true
        - --snapshot-count=10000
        - --watch-progress-notify-interval=5s
        - --auto-repair
      ports:
        - name: probe-port
          containerPort: 2381
      startupProbe:
        httpGet: {host: 127.0.0.1, port: probe-port, path: /livez}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 24
      livenessProbe:
        httpGet: {host: 127.0.0.1, port: probe-port, path: /livez}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {host: 127.0.0.1, port: probe-port, path: /readyz}
        periodSeconds: 1
        timeoutSeconds: 15
        failureThreshold: 3
      resources:
        requests:
          cpu: 100m
          memory: 100Mi
      volumeMounts:
        - name: etcd-data
          mountPath: /var/lib/etcd
        - name: etcd-certs
          mountPath: /etc/kubernetes/pki/etcd
  volumes:
    - name: etcd-data
      hostPath:
        path: /var/lib/etcd
        type: DirectoryOrCreate
    - name: etcd-certs
      hostPath:
        path: /etc/kubernetes/pki/etcd
        type: DirectoryOrCreate
