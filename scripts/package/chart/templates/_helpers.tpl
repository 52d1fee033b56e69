{{- define "etchd.labels" -}}
app.kubernetes.io/name: etchd, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "etchd.memberLabels" -}}
{ {{ include "etchd.labels" . }}, app.kubernetes.io/component: member }
{{- end }}

{{- define "etchd.scheme" }}{{ if .Values.tls.secret }}https{{ else }}http{{ end }}{{ end }}

{{- define "etchd.domain" }}{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}

{{- define "etchd.endpoints" }}
{{- range until (int .Values.members) }}
{{- if . }},{{ end }}{{ include "etchd.scheme" $ }}://{{ $.Release.Name }}-{{ . }}.{{ include "etchd.domain" $ }}:2379
{{- end }}
{{- end }}

{{/* The members keep their number and their addresses in their data, so no upgrade can change these. */}}
{{- define "etchd.fixed" -}}
etchd/members: {{ quote .Values.members }}
etchd/addresses: {{ include "etchd.scheme" . }}://*.{{ include "etchd.domain" . }}
{{- end }}

{{- define "etchd.alert" }}
{{- $metric := printf "etchd_backup_safe_until_timestamp_seconds{namespace=%q,app_kubernetes_io_instance=%q}" .Release.Namespace .Release.Name -}}
abs(time() - {{ $metric }}) > 60 or absent({{ $metric }})
{{- end }}

{{/* What all pods have in common. It ends with `volumes`, so that a pod can add its own. */}}
{{- define "etchd.pod" -}}
automountServiceAccountToken: false
# A service called etcd would give variables that begin with ETCD_, as settings do.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
securityContext: {{ toJson .Values.podSecurityContext }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- with .Values.tls.secret }}
  - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
  {{- end }}
{{- end }}

{{/* The same for containers. It ends with `volumeMounts`. */}}
{{- define "etchd.container" -}}
{{- $repository := required "set image.repository to the repository that you pushed the image to: see docs/kubernetes.md#install" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
terminationMessagePolicy: FallbackToLogsOnError
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: ETCDCTL_ENDPOINTS, value: {{ include "etchd.endpoints" . | quote }}}
  {{- if .Values.tls.secret }}
  - {name: ETCDCTL_CACERT, value: /etc/etchd/ca.crt}
  - {name: ETCDCTL_CERT, value: /etc/etchd/tls.crt}
  - {name: ETCDCTL_KEY, value: /etc/etchd/tls.key}
  {{- end }}
volumeMounts:
  - {name: tmp, mountPath: /var/tmp}
  {{- if .Values.tls.secret }}
  - {name: tls, mountPath: /etc/etchd, readOnly: true}
  {{- end }}
{{- end }}
