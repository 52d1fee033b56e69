{{- if .Values.metrics.operator }}
{{- $name := include "etchd.fullname" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: {{ quote $name }}, labels: {{ toJson .Values.metrics.labels }}}
spec:
  selector: {matchLabels: { {{ include "etchd.labels" . }} }}
  podTargetLabels: [app.kubernetes.io/instance]
  podMetricsEndpoints:
    # The alerts of etcd take each job with "etcd" in its name for the members of one cluster.
    - port: metrics
      relabelings: [{targetLabel: job, replacement: etcd/{{ .Release.Namespace }}/{{ $name }}}]
    - port: backup-metrics
      # The age of a sample counts towards the 60 seconds of the alert.
      interval: 15s
      relabelings: [{targetLabel: job, replacement: etchd-backup}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: {{ quote $name }}, labels: {{ toJson .Values.metrics.labels }}}
spec:
  {{- include "etchd.alerts" . | nindent 2 }}
{{- end }}
