# docs/kubernetes.md explains how the cluster starts, recovers and changes its size. The chart refuses unknown values.

# Required. Either one text, such as registry.example.org/kvorum:0.5.0, or `registry`, `repository`, `tag`, `digest` and
# `pullPolicy` below `image`; the tag then defaults to the chart's version. docs/kubernetes.md says how to make it.
image:
# Always, IfNotPresent or Never. Empty: the default of Kubernetes.
imagePullPolicy: ""
imagePullSecrets: []

# 1, 3 or 5. Each needs a node, so set 1 for a trial on one node.
members: 3

# Only for tools that render the chart without asking the cluster, such as `helm template` and Argo CD. After the first
# start, set it to `members`: it tells that a cluster exists. When you change `members`, it is the old number until
# `kvorumctl member list` shows the new one.
previousMembers: 0

# Upgrade although so many members are down that the restart of another costs the quorum.
allowDowntime: false

# The name of a further cluster that an upgrade may found, when a parent chart gets this dependency a second time.
newCluster: ""

# The objects are named NAME, NAME-members and so on. NAME is the name of the release. It is RELEASE-kvorum if a parent
# chart sets `enabled`, for `condition: kvorum.enabled`. NAME and the namespace cannot be changed later.
#
# Makes NAME RELEASE-nameOverride.
nameOverride: ""
# Replaces NAME.
fullnameOverride: ""
namespaceOverride: ""

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# Gives the members the host names that they have in Bitnami's etcd chart, so that they can continue on its claims.
bitnamiAddresses: false

# Values that a parent chart shares with all its dependencies. This chart uses these four:
#   imageRegistry                      replaces the registry of `image`
#   imagePullSecrets                   are added to `imagePullSecrets`
#   storageClass, defaultStorageClass  apply if `volume.storageClass` is empty
global: {}

tls:
  # TLS for clients, and mutual TLS between members. It cannot be changed after the installation.
  enabled: true
  # With false, clients need only ca.crt, and certificates log nobody in. Use `auth` with a password then.
  requireClientCertificates: true
  # Who makes the secrets NAME-member, NAME-user-USER and NAME-client-CLIENT, each with tls.crt, tls.key and ca.crt:
  #   helm          this chart, valid for ten years. With `helm template`, change it to `existing` after the first start
  #   cert-manager  from an authority of this cluster's own, renewed after 60 days
  #   existing      you. `helm template --set tls.source=cert-manager` shows the names that they must have
  source: helm
  # Users besides root who get a certificate. With `auth`, also add them with `kvorumctl user add --no-password`.
  users: []
  # Clients that get a certificate without a user's name, and log in with a password. With `auth`, clients of the JSON
  # gateway, such as APISIX and Patroni, need one of these.
  clients: []
  # Further host names and IP addresses for the members' certificate, such as that of a load balancer.
  extraHosts: []

auth:
  # No member serves a client before authentication is enabled. To turn it off again, set this to false, wait for the
  # rollout, and run `kvorumctl auth disable`.
  enabled: false
  # A secret of yours with root's password. It is required unless root logs in by its client certificate. Root gets this
  # password when authentication is enabled. To change it, use `kvorumctl user passwd`, and change the secret too.
  rootPasswordSecret: ""
  # The password's key in that secret. Line breaks at the end of the password are ignored.
  rootPasswordKey: password

# It cannot be changed after the installation, but docs/kubernetes.md shows how to grow the volumes.
volume:
  # With false, a pod keeps its data in an emptyDir, and the cluster's data are lost with the majority of the pods.
  enabled: true
  # Five times the quota, which is 2 GiB by default, plus the log (docs/size.md).
  size: 12Gi
  # Empty: the cluster's default. "-": no class.
  storageClass: ""

# Continuous backup (docs/archive.md), to a bucket or to a volume that all members can mount.
archive:
  # Such as s3://backups/prod?region=eu-west-1
  url: ""
  # A secret whose keys become variables of the members, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # In place of `url`: a claim of yours with the mode ReadWriteMany.
  claim: ""

# Begins a new cluster with the data of a backup. Set `at` or `snapshot` at the installation.
restore:
  # A point of the archive, such as latest or 2026-01-02T14:05:00Z (docs/archive.md).
  at: ""
  # CLAIM/FILE, on a claim that all members can mount. Or `upload`: the first pod waits until you send it the file.
  snapshot: ""
  # With `at`: the URL of another archive than that of `archive`.
  archive: ""
  # With `at`: the timeline, if the archive has several.
  timeline: 0
  # With `at`, for an encrypted archive: a secret of yours with a private key of age under the key `identity`.
  identitySecret: ""

# The service for clients.
service:
  # ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  port: 2379
  # 0: Kubernetes chooses.
  nodePort: 0
  annotations: {}

# A PodMonitor, and alerts.yaml as a PrometheusRule, for the Prometheus Operator.
alerts:
  enabled: false
  # Those by which your Prometheus selects such objects.
  labels: {}

# Further flags of the server (docs/reference/flags.md), and variables and files for it. They replace the chart's defaults.
extraFlags: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

# For all objects, and for the pods.
commonLabels: {}
commonAnnotations: {}
podLabels: {}
podAnnotations: {}

# A request that is above its limit is lowered to the limit.
resources:
  requests:
    cpu: 200m
    memory: 512Mi
# Of the jobs. Empty: `resources` if those have limits, and otherwise small requests.
jobResources: {}

# Times and thresholds that replace those of the members' probes, such as `periodSeconds`.
startupProbe: {}
livenessProbe: {}
readinessProbe: {}

# Set it to false, at the installation, only for a trial on fewer nodes than members. The rule is added to `affinity`.
oneMemberPerNode: true
affinity: {}
# Empty: the members are spread over zones where possible.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

# Of the members. For the credentials of a cloud, also put --archive-instance-credentials into `extraFlags`.
serviceAccount:
  create: false
  # Empty: NAME if it is created, and otherwise the namespace's default.
  name: ""
  annotations: {}
  automount: false
# The same as `serviceAccount.name`.
serviceAccountName: ""

# Of the members and the jobs. OpenShift chooses the ids itself: set them to null there.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# Of their containers. It changes or adds to these settings: no privilege escalation, no capabilities, and a read-only
# root file system.
securityContext: {}
