# docs/helm.md explains how to install and operate the chart.
# "Fixed" marks a value that cannot change after the installation.

image:
  # Required: the repository to which you pushed Mainstay's image.
  repository: ""
  # The default is "v" and the chart's appVersion. A digest (sha256:...) takes precedence.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The number of members, from 3 to 9. Before you lower it, remove the members: see "Scale down" in docs/helm.md.
replicas: 3

# More flags for etcd, such as --quota-backend-bytes=8589934592 or --auto-compaction-retention=1h.
extraArgs: []
# A Secret whose files the flags can name, such as a key for --auth-token. It is mounted at /etc/etcd/files.
filesSecret: ""

# Fixed. The name of the StatefulSet and the client Service. The default is RELEASE-mainstay.
fullnameOverride: ""
# Fixed.
clusterDomain: cluster.local

tls:
  # cert-manager: cert-manager issues and renews the certificates.
  # secret:       you provide memberSecret, and clientSecret for backups.
  # none:         plaintext. Anyone who can reach the pods can read all data and change the membership.
  # A change to or from "none" is not possible after the installation.
  source: cert-manager
  # Whether clients need a certificate. If you turn this off, enable etcd's authentication.
  clientCertAuth: true
  # For cert-manager. By default the release gets its own CA. Another issuer must provide ca.crt, and every
  # certificate from it is accepted as a client. Example: {kind: ClusterIssuer, name: internal}
  issuerRef: {}
  # For cert-manager: more names by which clients reach the cluster.
  extraDnsNames: []
  # Secrets with tls.crt, tls.key and ca.crt.
  memberSecret: ""
  clientSecret: ""

# Fixed. Each member's volume. Allow four times the quota, which is 2 GiB by default, plus 2 GiB.
persistence:
  size: 10Gi
  # Empty selects the default class.
  storageClass: ""

resources:
  requests:
    cpu: 100m
    memory: 256Mi

# Members prefer different nodes and zones. If this is true, a member waits rather than share a node with another.
requireSeparateNodes: false
podLabels: {}
podAnnotations: {}

# These apply to all pods: members, backup and restore.
nodeAffinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# PodMonitors and alert rules for the Prometheus Operator.
monitoring:
  enabled: false
  rules: true
  # The labels by which your Prometheus selects them, such as {release: kube-prometheus-stack}.
  labels: {}

# Runs `etcdctl backup` continuously.
backup:
  enabled: false
  # Required: the retention, such as 7d or forever.
  keep: ""
  # s3://BUCKET/PREFIX, or an existing PersistentVolumeClaim. With neither, the chart creates a claim.
  s3: ""
  existingClaim: ""
  persistence:
    size: 20Gi
    storageClass: ""
  # More flags, such as --recipient=age1... or --s3-endpoint=https://s3.example.com.
  extraArgs: []
  # A Secret with environment variables, such as AWS_ACCESS_KEY_ID or ETCDCTL_USER.
  envSecret: ""
  # A Secret that is mounted at /etc/etcd/files.
  filesSecret: ""
  # An existing service account, for IRSA or EKS Pod Identity.
  serviceAccountName: ""
  resources:
    requests:
      cpu: 50m
      memory: 128Mi

# Fills the volumes of a new release from a backup, instead of starting the members. See "Restore" in docs/helm.md.
restore:
  enabled: false
  # Required, so that all members restore the same state. `etcdctl backup status` shows the newest revision.
  revision: 0
  # One of these two is required.
  s3: ""
  existingClaim: ""
  # Without the first two flags, revision numbers are reused, so clients miss changes and keep stale caches.
  # For an encrypted backup, add --identity=/etc/etcd/files/FILE.
  extraArgs:
    - --bump-revision=1000000000
    - --mark-compacted
  # As for backup.
  envSecret: ""
  filesSecret: ""
  serviceAccountName: ""
  resources: {}
