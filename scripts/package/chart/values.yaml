# docs/kubernetes.md in the manual explains these values.
image:
  # The repository that you pushed the release image to, without a tag. The image is not in any public registry.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  # For example, [{name: registry}].
  pullSecrets: []

# Resources are named after the release. nameOverride appends a suffix, and fullnameOverride replaces the whole name.
# An upgrade can't change either.
nameOverride: ""
fullnameOverride: ""
# This cluster's full name, if an upgrade adds it to a release that already has an etcd or etchd cluster.
addCluster: ""

# 1, 3 or 5. An upgrade can't change it.
members: 3
# Extra flags for each member, such as [--auto-compaction-retention=1h].
flags: []
storage:
  size: 8Gi
  # If empty, the default StorageClass is used.
  class: ""
resources:
  requests: {cpu: 100m, memory: 256Mi}
# If `true`, members share a node when there are too few nodes. Losing that node can then cause quorum loss.
shareNodes: false
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
clusterDomain: cluster.local
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Without this, every pod startup would make the data directory group-accessible.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# These apply to member pods only.
podAnnotations: {}
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []
# Must cover the time for which your cluster caches DNS records, or a rolling upgrade can lose quorum.
readinessDelaySeconds: 30

service:
  # ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  # Allows NodePort and LoadBalancer without tls.secret. Set it only if all who can reach the Service are trusted.
  allowWithoutTLS: false
  # Defaults to NAME-members. It is part of the member URLs, so an upgrade can't change it.
  headlessName: ""

networkPolicy:
  # Blocks all ingress to the members, except from the chart's own pods and the sources below.
  enabled: false
  # NetworkPolicy `from` entries for ports 2379 and 2381, such as [{podSelector: {matchLabels: {app: shop}}}].
  clientsFrom: []
  metricsFrom: []

# The peer port bypasses authentication. This allows client authentication with neither tls.secret nor
# networkPolicy.enabled. Set it only if something else, such as a service mesh, restricts port 2380.
allowOpenPeerPort: false

auth:
  # An existing Secret with the root password. Setting it enables authentication, and requires tls.secret,
  # networkPolicy.enabled or allowOpenPeerPort.
  secret: ""
  key: etcd-root-password

tls:
  # A Secret with tls.crt, tls.key and ca.crt. An upgrade can't turn TLS on or off.
  secret: ""
  # The common name (CN) in tls.crt. Certificates with a different CN are accepted only as clients, not as peers.
  commonName: etcd-member

metrics:
  # Creates a PodMonitor for the Prometheus Operator, and a PrometheusRule with the rules of alerts.yaml.
  operator: false
  # The labels that your Prometheus uses to select these resources.
  labels: {}

backup:
  # Enables continuous backup to s3://BUCKET/PATH, or to a directory under /backups together with `claim`.
  to: ""
  # An existing PersistentVolumeClaim, which is mounted at /backups.
  claim: ""
  keep: 7d
  # A Secret with environment variables, such as AWS_ACCESS_KEY_ID and ETCDCTL_USER.
  secret: ""
  # An existing ServiceAccount for the backup pod, such as one that is bound to a cloud role with access to the bucket.
  serviceAccountName: ""
  # Extra flags for `etchd-backup run`, such as [--recipient=age1...].
  flags: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
