{{- with .Values.backup }}
{{- if or .to .claim }}
{{- if not (or (hasPrefix "s3://" .to) (and .claim (regexMatch "^/backups(/|$)" (clean .to)))) }}
{{- fail "backup.to must be s3://BUCKET/PATH, or a directory under /backups together with backup.claim" }}
{{- end }}
{{- $labels := printf "{%s, app.kubernetes.io/component: backup}" (include "etchd.labels" $) }}
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ include "etchd.fullname" $ }}-backup, labels: {{ $labels }}}
spec:
  replicas: 1
  # Two encrypting runs at once would leave a state that --keep never removes.
  strategy: {type: Recreate}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ include "etchd.podLabels" (list $ "backup") }}}
    spec:
      {{- with .serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "etchd.pod" $ | nindent 6 }}
        {{- with .claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
      containers:
        - name: backup
          image: {{ include "etchd.image" $ }}
          {{- include "etchd.clientEnv" $ | nindent 10 }}
          {{- include "etchd.container" $ | nindent 10 }}
            {{- if .claim }}
            - {name: backups, mountPath: /backups}
            {{- end }}
          command:
            - etchd-backup
            - run
            - {{ print "--to=" .to | quote }}
            - --listen-metrics-urls=http://0.0.0.0:2382
            {{- with .keep }}
            - {{ print "--keep=" . | quote }}
            {{- end }}
            {{- range .flags }}
            - {{ quote . }}
            {{- end }}
          {{- with .secret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports: [{name: backup-metrics, containerPort: 2382}]
          resources: {{ toJson .resources }}
{{- end }}
{{- end }}
