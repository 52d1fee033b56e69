{{- define "etchd.authContainer" -}}
image: {{ required "set auth.image to an image with etcd's own etcdctl: see docs/kubernetes.md#authentication" .Values.auth.image | quote }}
{{- /* With the members' requests, these pods might not fit next to the members. */}}
resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
{{ include "etchd.clientEnv" . }}
  # The default of two seconds includes the login's bcrypt check, which takes longer on a busy node.
  - {name: ETCDCTL_DIAL_TIMEOUT, value: 30s}
  - {name: ETCDCTL_COMMAND_TIMEOUT, value: 30s}
{{ include "etchd.container" . }}
{{- end }}

{{- if (.Values.auth).secret }}
{{- if semverCompare "<1.31-0" .Capabilities.KubeVersion.Version }}
{{- fail "auth.secret needs Kubernetes 1.31 or later: enable authentication with etcdctl instead" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "etchd.fullname" . }}-auth
  labels: { {{ include "etchd.labels" . }} }
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # `user add` fails if root exists, and etcd's images have no shell that could ignore the error. So the Job runs two
  # pods and succeeds when either does: pod 0 creates root, and pod 1 skips that step, because --help=1 makes it a no-op.
  completionMode: Indexed
  completions: 2
  parallelism: 2
  successPolicy: {rules: [{succeededCount: 1}]}
  backoffLimit: 20
  template:
    metadata: {labels: {{ include "etchd.podLabels" (list . "auth") }}}
    spec:
      restartPolicy: OnFailure
      {{- include "etchd.pod" . | nindent 6 }}
      initContainers:
        - name: add-root
          command: [etcdctl, user, add, root, --new-user-password=$(ETCDCTL_PASSWORD), --help=$(JOB_COMPLETION_INDEX)]
          {{- include "etchd.authContainer" . | nindent 10 }}
        - name: grant-role
          command: [etcdctl, user, grant-role, root, root]
          {{- include "etchd.authContainer" . | nindent 10 }}
        - name: enable
          command: [etcdctl, auth, enable]
          {{- include "etchd.authContainer" . | nindent 10 }}
      containers:
        # An existing root user may have a different password, which shows only once authentication is on.
        - name: log-in
          command: [etcdctl, auth, status]
          {{- include "etchd.authContainer" . | nindent 10 }}
{{- end }}
