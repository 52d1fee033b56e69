{{- if (.Values.auth).secret }}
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
  backoffLimit: 20
  template:
    metadata: {labels: {{ include "etchd.podLabels" (list . "auth") }}}
    spec:
      restartPolicy: OnFailure
      {{- include "etchd.pod" . | nindent 6 }}
      containers:
        - name: enable-auth
          image: {{ include "etchd.image" . }}
          {{- include "etchd.clientEnv" . | nindent 10 }}
          {{- include "etchd.container" . | nindent 10 }}
          # The timeout includes bcrypt, which takes longer on a busy node.
          command: [etchd, enable-auth, --command-timeout=30s]
          {{- /* With the members' requests, this pod might not fit next to the members. */}}
          resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
{{- end }}
