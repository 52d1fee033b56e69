# docs/kubernetes.md in the manual explains these values.
image:
  # Where you have put the image of the release, without a tag. No public registry has it.
  repository: ""
  # By default it is the chart's appVersion.
  tag: ""
  # Such as [{name: registry}].
  pullSecrets: []

# 1, 3 or 5. An upgrade can't change it.
members: 3
# More flags for each member, such as [--auto-compaction-retention=1h].
flags: []
storage:
  size: 8Gi
  # By default it is the default class of Kubernetes.
  class: ""
resources:
  requests: {cpu: 100m, memory: 256Mi}
# With `true`, members share a node if there are too few. The loss of that node can then stop the cluster.
shareNodes: false
nodeSelector: {}
tolerations: []
clusterDomain: cluster.local
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise each start would open the data directory to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

tls:
  # A secret with tls.crt, tls.key and ca.crt. An upgrade can't turn TLS on or off.
  secret: ""
  # The common name in tls.crt. Certificates with another one count only as clients.
  commonName: etcd-member

metrics:
  # Makes a PodMonitor for the Prometheus Operator, and a PrometheusRule with the alert of the backup.
  operator: false
  # The labels by which your Prometheus selects those.
  labels: {}

backup:
  # Turns the backup on: s3://BUCKET/PATH, or a folder in /backups together with `claim`.
  to: ""
  # An existing PersistentVolumeClaim, which is mounted at /backups.
  claim: ""
  keep: 7d
  # A secret with variables, such as AWS_ACCESS_KEY_ID and ETCDCTL_USER.
  secret: ""
  # More flags for `etchd-backup run`, such as [--recipient=age1...].
  flags: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
