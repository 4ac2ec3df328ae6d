# docs/kubernetes.md explains how the cluster starts, recovers and changes its size.

# Required, such as kvorum:0.2.0. docs/packages.md says how to make the image.
image: ""
imagePullSecrets: []

# 1, 3 or 5.
members: 3

# Only for tools that render the chart without asking the cluster, such as `helm template` and Argo CD. After the first
# start, set it to `members`: it tells that a cluster exists. When you change `members`, it is the old number.
previousMembers: 0

# Upgrade although so many members are down that the restart of another costs the quorum.
allowDowntime: false

tls:
  # Mutual TLS for clients and members. It cannot be changed after the installation.
  enabled: true
  # Who makes the secrets NAME-member and NAME-user-USER, each with tls.crt, tls.key and ca.crt:
  #   helm          this chart, once, valid for ten years. It needs to ask the cluster: do not use it with `helm template`
  #   cert-manager  from an authority of this cluster's own, renewed after 60 days
  #   existing      you. `helm template --set tls.source=cert-manager` shows the names that they must have
  source: helm
  # Further users besides root who get a certificate. With `auth`, also add them with `kvorumctl user add --no-password`.
  users: []

auth:
  # Adds the user root and turns authentication on. Only `kvorumctl auth disable` turns it off again.
  enabled: false
  # A secret of yours with the key `password`, for root. Without TLS it is required; with TLS, root has its certificate.
  # Root gets this password when it is added. To change it, use `kvorumctl user passwd`, and change the secret too.
  rootPasswordSecret: ""

volume:
  # Five times the quota, which is 2 GiB by default, plus the log (docs/size.md).
  size: 12Gi
  # Empty: the cluster's default.
  storageClass: ""

# Continuous backup (docs/archive.md), to a bucket or to a volume that all members can mount.
archive:
  # Such as s3://backups/prod?region=eu-west-1
  url: ""
  # A secret whose keys become variables of the members, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # In place of `url`: a claim of yours with the mode ReadWriteMany.
  claim: ""

# A PodMonitor, and alerts.yaml as a PrometheusRule, for the Prometheus Operator.
alerts:
  enabled: false
  # Those by which your Prometheus selects such objects.
  labels: {}

# Further flags of the server (docs/reference/flags.md), and files for them.
extraFlags: []
extraVolumes: []
extraVolumeMounts: []

resources:
  requests:
    cpu: 200m
    memory: 512Mi

# Set it to false only for a trial on fewer nodes than members.
oneMemberPerNode: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For the credentials of a cloud, with --archive-instance-credentials in `extraFlags`.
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
