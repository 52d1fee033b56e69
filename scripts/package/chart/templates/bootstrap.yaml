{{- /*
A member can't tell its first start from a start after the loss of its volume. With the settings of a new
cluster it could then found an empty one, or vote although it has forgotten what it acknowledged. So those
settings, NAME-new, count only until all members have served. Then NAME-formed hides them behind a list without
any member, with which only a member that has data can start. NAME-join is made by hand, to let a new one in.
*/}}
{{- $name := include "etchd.fullname" . }}
{{- $formed := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-formed") }}
{{- range $key, $wanted := include "etchd.fixed" . | fromYaml }}
{{- $present := dig "metadata" "annotations" $key $wanted $formed }}
{{- if ne $present $wanted }}
{{- fail (printf "the chart can't change the %s from %s to %s: see docs/kubernetes.md#what-an-upgrade-cant-change" (base $key) $present $wanted) }}
{{- end }}
{{- end }}
{{- /* All pods share their settings, so each one that restarted with this flag would form its own cluster. */}}
{{- if hasKey (include "etchd.settings" . | fromJson) "force-new-cluster" }}
{{- fail "--force-new-cluster would apply to every member and split the cluster. Remove it from flags and extraEnvVars, and follow docs/kubernetes.md#recover-from-quorum-loss" }}
{{- end }}
{{- if lookup "v1" "ConfigMap" .Release.Namespace (print $name "-join") | dig "data" "ETCD_FORCE_NEW_CLUSTER" "" }}
{{- fail (printf "the ConfigMap %s-join sets ETCD_FORCE_NEW_CLUSTER, with which no member starts. Delete it. After quorum loss, follow docs/kubernetes.md#recover-from-quorum-loss" $name) }}
{{- end }}
{{- $peers := list }}
{{- range until (int .Values.members) }}
{{- $pod := printf "%s-%d" $name . }}
{{- $peers = append $peers (printf "%s=%s://%s.%s:2380" $pod (include "etchd.scheme" $) $pod (include "etchd.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}-new, labels: { {{ include "etchd.labels" . }} }}
data:
  ETCD_INITIAL_CLUSTER: {{ join "," $peers }}
{{- if not $formed }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-wait
  labels: { {{ include "etchd.labels" . }} }
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  template:
    metadata: {labels: {{ include "etchd.podLabels" (list . "wait") }}}
    spec:
      restartPolicy: OnFailure
      {{- include "etchd.pod" . | nindent 6 }}
      containers:
        - name: wait
          image: {{ include "etchd.image" . }}
          {{- include "etchd.clientEnv" . | nindent 10 }}
          {{- include "etchd.container" . | nindent 10 }}
          command: [etcdctl, endpoint, health]
          resources: {{ toJson .Values.resources }}
---
# As a hook it is made after the job has succeeded, and stays after `helm uninstall`, as the volumes do.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-formed
  labels: { {{ include "etchd.labels" . }} }
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    {{- include "etchd.fixed" . | nindent 4 }}
data:
  ETCD_INITIAL_CLUSTER_STATE: existing
  ETCD_INITIAL_CLUSTER: volume-is-empty-see-helm-get-notes=http://127.0.0.1:2380
{{- end }}
