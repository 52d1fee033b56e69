{{/*
`helm upgrade --reuse-values` ignores this chart's values.yaml, so any value added after 0.5.0 may be absent or null.
Templates therefore use the nil-safe form (.Values.a).b and repeat the default.
*/}}

{{/* The PVC names derive from this, so the default must remain the bare release name. */}}
{{- define "etchd.fullname" }}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains (.Values.nameOverride | default "") .Release.Name }}{{ .Release.Name }}
{{- else }}{{ .Release.Name }}-{{ .Values.nameOverride }}
{{- end }}
{{- end }}

{{- define "etchd.headlessName" }}
{{- (.Values.service).headlessName | default (print (include "etchd.fullname" .) "-members") }}
{{- end }}

{{/* The instance is the full name, so that two clusters in one release don't select each other's pods. */}}
{{- define "etchd.labels" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default "etchd" | quote }}, app.kubernetes.io/instance: {{ include "etchd.fullname" . | quote }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). The selector labels win over podLabels. */}}
{{- define "etchd.podLabels" }}
{{- $own := printf "{%s, app.kubernetes.io/component: %s}" (include "etchd.labels" (first .)) (last .) | fromYaml }}
{{- merge $own ((first .).Values.podLabels | default dict) | toJson }}
{{- end }}

{{- define "etchd.memberLabels" -}}
{ {{ include "etchd.labels" . }}, app.kubernetes.io/component: member }
{{- end }}

{{/* Takes labels. An alias or nameOverride changes Bitnami's name label, and its older charts set no component. */}}
{{- define "etchd.isBitnami" }}
{{- if get . "app.kubernetes.io/component" | default (get . "app.kubernetes.io/name") | eq "etcd" }}true{{ end }}
{{- end }}

{{/* The server settings in `flags` and `extraEnvVars`, as a JSON map by flag name. An unknown value is "true". */}}
{{- define "etchd.settings" }}
{{- $settings := dict }}
{{- range .Values.extraEnvVars }}
{{- if hasPrefix "ETCD_" .name }}
{{- $_ := set $settings (trimPrefix "ETCD_" .name | lower | replace "_" "-") (dig "value" "true" . | toString) }}
{{- end }}
{{- end }}
{{- range .Values.flags }}
{{- if hasPrefix "-" (toString .) }}
{{- $parts := toString . | splitn "=" 2 }}
{{- $_ := set $settings (trimAll "-" $parts._0) (toString . | contains "=" | ternary $parts._1 "true") }}
{{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{- define "etchd.scheme" }}{{ if .Values.tls.secret }}https{{ else }}http{{ end }}{{ end }}

{{- define "etchd.domain" }}{{ include "etchd.headlessName" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}

{{- define "etchd.endpoints" }}
{{- range until (int .Values.members) }}
{{- if . }},{{ end }}{{ include "etchd.scheme" $ }}://{{ include "etchd.fullname" $ }}-{{ . }}.{{ include "etchd.domain" $ }}:2379
{{- end }}
{{- end }}

{{/* The members keep their number and their addresses in their data, so no upgrade can change these. */}}
{{- define "etchd.fixed" -}}
etchd/members: {{ quote .Values.members }}
etchd/addresses: {{ include "etchd.scheme" . }}://*.{{ include "etchd.domain" . }}
{{- end }}

{{/* The rules of alerts.yaml, restricted to this release's pods so that two releases don't fire each other's alerts. */}}
{{- define "etchd.alerts" }}
{{- $own := printf "namespace=%q,app_kubernetes_io_instance=%q" .Release.Namespace (include "etchd.fullname" .) }}
{{- $groups := list }}
{{- range (.Files.Get "alerts.yaml" | fromYaml).groups }}
{{- if or $.Values.backup.to (ne .name "etchd-backup") }}
{{- range .rules }}
{{- /* A configured backup must also alert if it was never scraped. */}}
{{- $expr := regexReplaceAll ` and on \(\) last_over_time\(etchd_backup_.*` .expr "" }}
{{- $expr = regexReplaceAll `\b(etcd|etchd|process)_\w+` $expr (printf "${0}{%s}" $own) | replace "}{" "," }}
{{- $_ := set . "expr" $expr }}
{{- end }}
{{- $groups = append $groups . }}
{{- end }}
{{- end }}
{{- toYaml (dict "groups" $groups) }}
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
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- with .Values.tls.secret }}
  - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
  {{- end }}
{{- end }}

{{- define "etchd.image" }}
{{- $repository := required "set image.repository to the repository that you pushed the image to: see docs/kubernetes.md#install" .Values.image.repository -}}
{{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- end }}

{{- define "etchd.env" -}}
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: ETCDCTL_ENDPOINTS, value: {{ include "etchd.endpoints" . | quote }}}
  {{- if .Values.tls.secret }}
  - {name: ETCDCTL_CACERT, value: /etc/etchd/ca.crt}
  - {name: ETCDCTL_CERT, value: /etc/etchd/tls.crt}
  - {name: ETCDCTL_KEY, value: /etc/etchd/tls.key}
  {{- end }}
{{- end }}

{{/* For the chart's own clients. Members don't get the password, so a missing Secret can't keep them from starting. */}}
{{- define "etchd.clientEnv" }}
{{- include "etchd.env" . }}
  {{- if (.Values.auth).secret }}
  - {name: ETCDCTL_USER, value: root}
  - name: ETCDCTL_PASSWORD
    valueFrom:
      secretKeyRef: {name: {{ quote .Values.auth.secret }}, key: {{ .Values.auth.key | default "etcd-root-password" | quote }}}
  {{- end }}
{{- end }}

{{/* What all containers have in common. It ends with `volumeMounts`, so that a container can add its own. */}}
{{- define "etchd.container" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - {name: tmp, mountPath: /var/tmp}
  {{- if .Values.tls.secret }}
  - {name: tls, mountPath: /etc/etchd, readOnly: true}
  {{- end }}
{{- end }}
